# Why links are not up, as ssh said last. Answers `said` (UNIT LINE). Given: units.
for unit in $units; do
  last=$(service_output "$unit" 5 | tail -n 1 | head -c 300)
  tell_each said "$unit ${last:-there is nothing in the journal}"
done
