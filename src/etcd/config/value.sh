# config_value KEY FILE: a value in a configuration that the provider wrote. Prints nothing if the key or the file is missing.
config_value() { if [ -f "$2" ]; then sed -n "s/^$1: *//p" "$2" | head -n 1 | tr -d "\"'"; fi; }
