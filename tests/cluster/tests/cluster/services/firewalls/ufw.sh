# shellcheck shell=sh
# Enables ufw with its default settings on a lab host, with the host's own configuration.
set -e
rm /etc/ufw
mkdir -p /etc/ufw/applications.d
cp /usr/share/ufw/ufw.conf /usr/share/ufw/iptables/*.rules /etc/ufw
touch /etc/ufw/sysctl.conf
ufw allow 2377/udp
ufw allow 4789/udp
ufw --force enable
