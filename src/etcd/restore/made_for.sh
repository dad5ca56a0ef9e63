# made_for MEMBER_FOLDER [SECONDS]: prints the token of the cluster that restore_data made this data for. Given: user. Needs host/privilege.sh.
made_for() { if [ -f "$1/restored" ]; then as_user "$user" "${2:-5}" head -c 200 "$1/restored"; fi; }
# tell_made_for DATA: answers with that token. Most data has none, and then no process is started.
tell_made_for() { if [ -f "$1/member/restored" ]; then tell restored "$(made_for "$1/member" 20)"; fi; }
