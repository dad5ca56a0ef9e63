# Ends the script if /etc/hosts is a link to a file that can't be created.
if [ -L /etc/hosts ] && [ ! -e /etc/hosts ] && ! (umask 022; tee -a /etc/hosts </dev/null) 2>/dev/null; then
  echo "/etc/hosts is a symbolic link to $(readlink /etc/hosts), which does not exist. Restore that file, or replace the link, and apply again:
rm /etc/hosts && echo 127.0.0.1 localhost | install -m 644 /dev/stdin /etc/hosts" >&2
  exit 1
fi
