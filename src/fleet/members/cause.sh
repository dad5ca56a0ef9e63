# tell_cause LINES: answers `cause` (full, files, set-back, inconsistent) or `signal`, if these lines of a member's log say why it ended.
tell_cause() {
  case $1 in
    *'found data inconsistency with peers'*) tell cause inconsistent ;;
    *'is out of range [lastIndex('*) tell cause set-back ;;
    # These two can end in a panic of bbolt's, though the files are whole.
    *'no space left on device'*) tell cause full ;;
    *'permission denied'*) ;;
    *panic*go.etcd.io/bbolt* | *'invalid database'* | *'crc mismatch'* | *'snap: the specified'*) tell cause files ;;
    *'failed to recover v3 backend'* | *'failed to find database snapshot file'* | *'cannot be repaired'*) tell cause files ;;
    *'max entry size limit exceeded'* | *'wal: snapshot not found'* | *'wal: slice bounds out of range'*) tell cause files ;;
    *)
      cause_exit=$(printf '%s\n' "$1" | grep -E 'Main process exited|ended with status' | tail -n 1)
      case $cause_exit in
        *code=killed* | *code=dumped*) cause_exit=${cause_exit##*status=}; tell signal "${cause_exit%%/*}" ;;
        *'with status 129' | *'with status 1'[3-5][0-9]) tell signal $((${cause_exit##* } - 128)) ;;
      esac
      ;;
  esac
}
