# run-server.sh DIRECTORY COMMAND...: runs etcd or nats-server while the pod's manager wants it to
# run. services/kubernetes/manager/local.py describes the files in DIRECTORY/control.
# The idle loop uses only builtins, because starting processes would cost far more.
control=$1/control
shift
exec 9<> <(:) || exit
pause() { read -rt "$1" -u 9; }
is_running() { [ -n "$server" ] && kill -0 "$server" 2>/dev/null; }
stop() {
  is_running && kill "$server"
  for _ in {1..30}; do is_running && pause 0.1; done
  is_running && kill -KILL "$server" && wait "$server"
  server=
}
trap 'is_stopping=yes' TERM
trap 'is_running && kill -HUP "$server"' HUP
until [ -n "$is_stopping" ]; do
  [ ! -e "$control/wanted" ] || read -r wanted <"$control/wanted"
  if [ "$wanted" != "$current" ]; then
    stop
    current=$wanted next_start=0
    echo "$current" >"$control/current"
  fi
  if [[ $current == run* ]] && ((SECONDS >= next_start)) && ! is_running; then
    mapfile -t arguments <"$control/arguments"
    "$@" "${arguments[@]}" &
    server=$! next_start=$((SECONDS + 5))
  fi
  pause 0.5
done
stop
