# calendar_due EXPRESSION FROM TO: whether a calendar expression of systemd.time(7) names a minute after FROM, up to TO. Both are seconds since 1970.
# The plan has checked the expression. Seconds are ignored, and the time zone has its present offset.
calendar_due() {
  case $1 in
    *' '[A-Za-z]*) rc_when=${1% *} rc_offset=$(TZ=${1##* } date +%z) ;;
    *) rc_when=$1 rc_offset=$(date +%z) ;;
  esac
  awk -v text="$rc_when" -v from="$2" -v to="$3" -v offset="$rc_offset" '
    function number(word, value) { return value < 1970 || word + 0 >= 100 ? word + 0 : word + (word + 0 < 70 ? 2000 : 1900) }
    # If days is set, the list counts back from the last of so many days.
    function has(list, value, days,    parts, i, step, ends, range, first, last, each) {
      if (list == "*") return 1
      for (i = split(list, parts, ","); i > 0; i--) {
        each = split(parts[i], step, "/") > 1 ? step[2] + 0 : 0
        range = split(step[1], ends, /\.\./) > 1
        first = last = number(ends[1], value)
        if (range) last = number(ends[2], value)
        if (range && each) last -= (last - first) % each
        if (days) { ends[1] = first; first = days + 1 - last; last = days + 1 - ends[1] }
        if (each && !range) last = value
        if (value >= first && value <= last && (!each || (value - first) % each == 0)) return 1
      }
      return 0
    }
    function leap(year) { return year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) }
    function days_of(month, year) { return 28 + substr("303232332323", month, 1) + (month == 2 && leap(year)) }
    function is_day(day,    year, month) {
      if (!has(weekdays, (day + 3) % 7 + 1)) return 0
      for (year = 1970; day >= 365 + leap(year); year++) day -= 365 + leap(year)
      for (month = 1; day >= days_of(month, year); month++) day -= days_of(month, year)
      return (fields < 3 || has(date[1], year)) && has(date[fields - 1], month) && has(date[fields], day + 1, back * days_of(month, year))
    }
    BEGIN {
      text = tolower(text)
      sub(/^minutely/, "*:*", text); sub(/^hourly/, "*:0", text); sub(/^daily/, "0:0", text); sub(/^weekly/, "mon", text)
      sub(/^monthly/, "*-1", text); sub(/^quarterly/, "1/3-1", text); sub(/^(semi|bi)-?annually/, "1,7-1", text); sub(/^(yearly|annually)/, "1-1", text)
      weekdays = "*"; fields = split("*-*", date, "-"); split("0:0", clock, ":")
      for (i = split(text, words, " "); i > 0; i--) {
        if (words[i] ~ /^[a-z]/) weekdays = words[i]
        else if (words[i] ~ /:/) split(words[i], clock, ":")
        else { fields = split(words[i], date, /[-~]/); back = words[i] ~ /~/ }
      }
      for (i = split("mon tue wed thu fri sat sun", names, " "); i > 0; i--) gsub(names[i] "[a-z]*", i, weekdays)
      gsub(/-/, "..", weekdays)
      ahead = (substr(offset, 2, 2) * 60 + substr(offset, 4, 2)) * (substr(offset, 1, 1) == "-" ? -1 : 1)
      for (minute = int(from / 60) + 1 + ahead; minute <= int(to / 60) + ahead; minute++) {
        if (int(minute / 1440) != today && !is_day(today = int(minute / 1440))) minute += 1439 - minute % 1440
        else if (has(clock[1], int(minute % 1440 / 60)) && has(clock[2], minute % 60)) exit 0
      }
      exit 1
    }'
}
