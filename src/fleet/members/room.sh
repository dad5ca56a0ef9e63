# Answers `free` with the space that a member's user can take in the directory `data`, which may not exist yet. In KiB.
existing=$data/member/snap
while [ ! -d "$existing" ]; do
  existing=$(dirname "$existing")
done
tell free "$(df -Pk "$existing" | awk 'NR == 2 { print $4 }')"
