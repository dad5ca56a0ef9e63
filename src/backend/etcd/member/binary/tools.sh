# Answers `missing` for each program that a download of etcd needs. Given: usual and other (the folders of this version), and replaced (a file that shows
# a member whose replacement deletes that folder first, or empty).
if [ ! -e "$replaced" ] && { [ -x "$usual/etcd" ] || [ -x "$other/etcd" ]; }; then exit 0; fi
for tool in curl wget tar gzip; do
  command -v $tool >/dev/null 2>&1 || tell_each missing $tool
done
