# A power cut can leave a file empty, or with the start of its text. A file that was written whole has a line end.
# whole_line FILE: sets `line` to its first line. Fails if there is no such file, or if the line is empty or has no end.
whole_line() { line=; [ -f "$1" ] && read -r line <"$1" && [ -n "$line" ]; }
# names_another FILE TOKEN: whether the file has the token of another cluster, which is in `line` then. What is left of TOKEN is no other one.
names_another() {
  if whole_line "$1"; then [ "$line" != "$2" ]; else case $2 in "$line"*) false ;; *) true ;; esac; fi
}
