# The start of an awk program that reads `ss -Htnoi state established`, and needs the variable limit (ms). The rules that follow it see the line with the
# details of each connection, and have its first line in socket, and its ends in near and far.
# A peer sends on a stream every 1.7 s, and its reader sends nothing. A database transfer has sent more than 64 KiB, or has data in its queue.
# A receiver whose disk stalls closes its window. The sender then probes the window, and does not retransmit.
silence='
  function number(key) { return match($0, "[ \t]" key ":[0-9]+") ? substr($0, RSTART + length(key) + 2, RLENGTH - length(key) - 2) + 0 : 0 }
  function hears_nothing() { return number("lastrcv") > limit && number("lastack") > limit }
  function is_silent_stream() { return hears_nothing() && !queued && number("lastsnd") > limit && number("bytes_acked") < 65536 }
  function is_unanswered() { return hears_nothing() && socket ~ /timer:\(on,[^,]*,([2-9]|[1-9][0-9])/ }
  !/^\t/ { socket = $0; queued = $1 + $2; near = $3; far = $4; next }
'
