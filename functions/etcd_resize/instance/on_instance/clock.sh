#!/bin/sh
# Lets the program that keeps this instance's time take it from AWS, which also answers without a way to the internet
# (https://docs.aws.amazon.com/AWSEC2/latest/UserGuide/set-time.html). It does so before the first installation.
[ ! -e "${0%/*}/state" ] || exit 0
add() { find /etc -maxdepth 2 -name "$1" -exec sed -i "\$aserver 169.254.169.123 prefer iburst$2" {} +; }
add chrony.conf
add ntp.conf '\ntos minsane 1' # some ntpd want three servers that agree
printf '[Time]\nNTP=\nNTP=169.254.169.123\n' >>/etc/systemd/timesyncd.conf
systemctl try-restart chronyd ntpd ntp systemd-timesyncd
