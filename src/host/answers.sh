# How a script answers. Each answer is a line of its own that begins with $tell_mark, which nothing but these functions knows. A value that is
# not plain ASCII travels in base64: no value can end its line, or make another answer.
# tell KEY VALUE: the one value of this key.
tell() {
  case $2 in
    *[!\ -~]*) printf '%s%s:=%s\n' "${tell_mark-}" "$1" "$(printf %s "$2" | base64 | tr -d '\n')" ;;
    *) printf '%s%s=%s\n' "${tell_mark-}" "$1" "$2" ;;
  esac
}
# tell_each KEY VALUE: one of the values of this key.
tell_each() { tell "$1[]" "$2"; }
# tell_lines KEY: each line of standard input is one of the values.
tell_lines() { while IFS= read -r told; do tell_each "$1" "$told"; done; }
# tell_pairs PREFIX: lines `key=value` on standard input; the prefix is put before each key.
tell_pairs() { while IFS= read -r told; do case $told in *=*) tell "$1${told%%=*}" "${told#*=}" ;; esac; done; }
# tell_file KEY FILE: what a file of root's holds, if it is there. The shell joins the lines, which saves two processes for each file.
tell_file() {
  if [ ! -f "$2" ]; then return 0; fi
  told_ifs=$IFS IFS='
'
  # shellcheck disable=SC2046 # base64 has no wildcards
  printf %s "${tell_mark-}$1:=" $(base64 <"$2") "$IFS"
  IFS=$told_ifs
}
# tell_pem KEY FILE: the same for a certificate or a key, without a process. `|` marks the end of each line. Any other content takes the usual way.
tell_pem() {
  if [ ! -f "$2" ]; then return 0; fi
  told_text=
  while IFS= read -r told; do
    case $told in *[!A-Za-z0-9+/=\ -]*) break ;; esac
    told_text="$told_text$told|"
    if [ ${#told_text} -gt 20000 ]; then told=long; break; fi
  done <"$2"
  if [ -n "$told" ]; then tell_file "$1" "$2"; else tell "$1|" "$told_text"; fi
}
# tell_text KEY TEXT: like tell_lines for a short text, without the process of a pipe.
tell_text() {
  told_text=$2 told_break='
'
  while [ -n "$told_text" ]; do
    told=${told_text%%"$told_break"*}
    tell_each "$1" "$told"
    told_text=${told_text#"$told"}
    told_text=${told_text#"$told_break"}
  done
}
# tell_first_line KEY FILE: the same for its first line, without blanks around it. Sets `line`, and starts no process.
tell_first_line() { if [ -f "$2" ] && { read -r line || true; } 2>/dev/null <"$2"; then tell "$1" "$line"; fi; }
