# shellcheck shell=sh
# Starts firewalld with its default settings on a lab host, with the host's own system bus and configuration.
set -e
rm /etc/firewalld
mkdir /etc/firewalld /run/dbus
touch /etc/firewalld/firewalld.conf
cat >/run/dbus/bus.conf <<'END'
<busconfig>
  <type>system</type>
  <listen>unix:path=/run/dbus/system_bus_socket</listen>
  <auth>EXTERNAL</auth>
  <policy context="default">
    <allow own="*"/>
    <allow send_destination="*"/>
    <allow receive_sender="*"/>
  </policy>
</busconfig>
END
dbus-daemon --config-file /run/dbus/bus.conf --fork
firewall-offline-cmd --add-port 2377/udp --add-port 4789/udp
firewalld --nofork --nopid --log-file /run/firewalld.log >/run/firewalld.out 2>&1 </dev/null &
