#!/bin/bash
# Debian's servers and their clients. Each server answers with its task's ID in TASK.
#
#   programs.sh serve PROGRAM PORT
#   programs.sh once NAME SERVER..                        one connection to each server; prints SERVER and the answer
#   programs.sh ask|listen|send DIR NAME COUNT SERVER..   COUNT clients of each server in the background
#
# A SERVER is PROGRAM:HOST:PORT. The clients write to files in DIR, and end once DIR/stop exists.
set -u
PATH=/usr/bin:/usr/sbin

serve() {
    case $1 in
    http)
        mkdir /www
        echo "$TASK" >/www/task
        # As process 1, it would ignore the signal that stops a container.
        trap exit TERM
        nghttpd --no-tls --htdocs /www "$2" &
        wait
        ;;
    redis) exec redis-server --port "$2" --protected-mode no --save '' --dbfilename "$TASK" ;;
    mqtt)
        printf '%s\n' "listener $2" 'allow_anonymous true' 'user root' 'log_type error' >/mqtt.conf
        until mosquitto_pub --port "$2" --topic task --retain --message "$TASK"; do sleep 0.1; done &
        exec mosquitto --config-file /mqtt.conf
        ;;
    syslog)
        cat >/syslog.conf <<END
module(load="imudp")
input(type="imudp" port="$2")
template(name="line" type="string" string="%app-name% %msg%\n")
action(type="omfile" file="/dev/stdout" template="line")
END
        # Like a collector that closes its socket, and then flushes its queue to a store.
        trap 'kill $!; sleep 2; exit' TERM
        rsyslogd -n -i NONE -f /syslog.conf &
        wait
        ;;
    esac
}

# request NAME PROGRAM HOST PORT: prints one line. A collector's answer is in its own output.
request() {
    local answer
    answer=$(case $2 in
        http) timeout 20 nghttp "http://$3:$4/task" ;;
        redis) timeout 20 redis-cli -h "$3" -p "$4" config get dbfilename ;;
        mqtt) timeout 20 mosquitto_sub --host "$3" --port "$4" --topic task -C 1 ;;
        syslog) logger --udp --server "$3" --port "$4" --tag "$1" once ;;
        esac 2>&1)
    answer=${answer#dbfilename$'\n'}
    echo "${answer//$'\n'/ }"
}

# Waits without starting a process.
pause() { read -rt "$1" -u 9; }

ask() {
    until [ -e stop ]; do
        request "$@"
        pause 0.3
    done
}

# Sends nothing while it waits, and connects again when its connection ends.
listen() {
    until [ -e stop ]; do
        case $2 in
        redis) printf '%s\n' 'config get dbfilename' 'blpop jobs 0' | redis-cli -h "$3" -p "$4" ;;
        mqtt) mosquitto_sub --host "$3" --port "$4" --topic task --keepalive 3600 ;;
        esac
        pause 0.3
    done
}

# Sends numbered messages from one socket, and prints each number.
send() {
    local number=0
    until [ -e stop ]; do
        echo $((++number))
        echo "$number" >&2
        pause 0.1
    done | logger --udp --server "$3" --port "$4" --tag "$1" 2>/dev/null
}

case $1 in
serve) serve "$2" "$3" ;;
once)
    for server in "${@:3}"; do
        IFS=: read -r program host port <<<"$server"
        echo "$server $(request "$2" "$program" "$host" "$port")"
    done
    ;;
*)
    mkdir -p "$2" && cd "$2" || exit
    [ -p silence ] || mkfifo silence
    for server in "${@:5}"; do
        IFS=: read -r program host port <<<"$server"
        for number in $(seq "$4"); do
            name=$3-$port-$1-$number
            (
                exec >"$name" 2>&1 </dev/null 9<>silence
                "$1" "$name" "$program" "$host" "$port"
                : >"$name.ended"
            ) &
        done
    done
    ;;
esac
