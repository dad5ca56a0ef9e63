# Answers `not-ours` with a file of the user's that new programs would replace. Given: folder, uploads (NAME:SHA256 each; empty for an archive).
for there in "$folder"/*; do
  name=${there##*/}
  if [ ! -e "$there" ]; then continue; fi
  case $name in etcd | etcdctl | etcdutl) if is_installed "$folder" "$name"; then continue; fi ;; esac
  case " $uploads" in
    ' ') ;;
    *" $name:"*)
      sum=$(sha256sum <"$there")
      case " $uploads " in *" $name:${sum%% *} "*) continue ;; esac
      ;;
    *) continue ;;
  esac
  tell not-ours "$name"
  break
done
