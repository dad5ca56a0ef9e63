# Answers `hosts` for each line of the cluster's block. Given: begin_mark, end_mark.
sed -n "/^$begin_mark\$/,/^$end_mark\$/p" /etc/hosts | sed -n '/^[^#]/p' | tell_lines hosts
