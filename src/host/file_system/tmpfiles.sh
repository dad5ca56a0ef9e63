# tell_reset USER DATA PATH...: answers `reset-at-boot` (LINE FOLDER FILE) for a rule of tmpfiles.d that takes the data directory DATA from USER, or closes
# a folder on the way to it or to a PATH. tmpfiles.d(5) says which file hides another, and which of two rules for one path counts.
tell_reset() {
  reset_user=$1 reset_data=$2
  shift
  reset_paths=$*
  set --
  for each in /etc/tmpfiles.d/*.conf /run/tmpfiles.d/*.conf /usr/local/lib/tmpfiles.d/*.conf /usr/lib/tmpfiles.d/*.conf; do
    if [ -f "$each" ] || [ "$each" -ef /dev/null ]; then set -- "$@" "$each"; fi
  done
  if [ $# = 0 ]; then return 0; fi
  reset_rule=$(awk -v user="$reset_user" -v data="$reset_data" -v paths="$reset_paths" '
    function name(file) { sub(/.*\//, "", file); return file }
    function stays(field) { return field == "" || field == "-" || field ~ /^:/ }
    function harms(folder) {
      if ($1 ~ /^[DR]/) return 1
      if (folder == data || ($1 ~ /^Z/ && index(data, folder "/") == 1)) return !stays($4) && $4 != user
      if (!stays($4) && $4 != "root" && $4 != "0") return 1
      return !stays($3) && $3 !~ /[1357]$/ && !($5 == user && $3 ~ /[1357].$/)
    }
    BEGIN {
      for (i = ARGC - 1; i > 0; i--) used[name(ARGV[i])] = ARGV[i]
      for (i = split(paths, all, " "); i > 0; i--) for (path = all[i]; path ~ /^\//; sub(/\/[^\/]*$/, "", path)) ours[path] = 1
    }
    $1 ~ /^[dDevqQzZR][-!+=]*$/ && used[name(FILENAME)] == FILENAME {
      gsub(/["\r]/, ""); sub(/^%S/, "/var/lib", $2); sub(/\/+$/, "", $2)
      star = index($2, "*")
      for (folder in ours) {
        if (folder != $2 && !(star == length($2) && index(folder, substr($2, 1, star - 1)) == 1 && substr(folder, star) !~ /\//)) continue
        key = ($1 ~ /^[dDvqQ]/) " " $2
        if (key in first && first[key] <= name(FILENAME)) continue
        first[key] = name(FILENAME)
        rule[key] = harms(folder) ? FNR " " folder " " FILENAME : ""
      }
    }
    END { for (key in rule) if (rule[key] != "") { print rule[key]; exit } }' "$@") || reset_rule=
  if [ -n "$reset_rule" ]; then tell reset-at-boot "$reset_rule"; fi
}
