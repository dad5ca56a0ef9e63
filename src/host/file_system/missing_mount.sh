# missing_mount FOLDER: prints a mount point that fstab or a mount unit has on the way to FOLDER or below it, and at which nothing is mounted. What is
# on that disk is not known. Links are followed, also those that lead nowhere without the disk.
missing_mount() (
  points=$({ awk '$1 !~ /^#/ { gsub(/\\040/, " ", $2); print $2 }' /etc/fstab; mount_units; } 2>/dev/null | sed -n 's|//*$||; \|^/|p')
  [ -n "$points" ] || exit 0
  at='' rest=$1 links=0 way=
  while [ -n "$rest" ]; do
    part=${rest%%/*}
    case $rest in */*) rest=${rest#*/} ;; *) rest= ;; esac
    case $part in '' | .) continue ;; ..) at=${at%/*}; continue ;; esac
    way="$way|$at/$part|"
    if [ -L "$at/$part" ] && [ $links -lt 40 ]; then
      links=$((links + 1)) rest=$(readlink "$at/$part")/$rest
      case $rest in /*) at= ;; esac
    else
      at=$at/$part
    fi
  done
  printf '%s\n' "$points" | while IFS= read -r point; do
    case $way in *"|$point|"*) ;; *) case $point in "$at"/*) ;; *) continue ;; esac ;; esac
    # A look into the folder has an automount do its work.
    if [ -d "$point/." ] && POINT=$(readlink -f -- "$point") awk '
      { gsub(/\\040/, " ", $5) } $5 == ENVIRON["POINT"] && !/ - autofs / { found = 1 } END { exit !found }' /proc/self/mountinfo; then continue; fi
    printf '%s\n' "$point"
    break
  done
)
# tell_missing_mount FOLDER: answers `unmounted` with that mount point.
tell_missing_mount() { unmounted=$(missing_mount "$1"); if [ -n "$unmounted" ]; then tell unmounted "$unmounted"; fi; }
# lacks_mount FOLDER: the same, and succeeds only if there is one.
lacks_mount() { tell_missing_mount "$1"; [ -n "$unmounted" ]; }
