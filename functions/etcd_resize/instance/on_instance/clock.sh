#!/bin/sh
# Make the instance take its time from AWS, which also responds without a route to the internet
# (https://docs.aws.amazon.com/AWSEC2/latest/UserGuide/set-time.html). This runs once, before etcd is installed.

AWS_TIME_SERVER=169.254.169.123

# Append the server to each configuration file with this name. Usage: add_time_server NAME [MORE_TEXT]
add_time_server() {
    find /etc -maxdepth 2 -name "$1" -exec sed -i "\$aserver $AWS_TIME_SERVER prefer iburst$2" {} +
}

[ ! -e "${0%/*}/state" ] || exit 0
# timesyncd does not run as root, and its configuration file may not exist yet.
umask 022
add_time_server chrony.conf
# Some versions of ntpd would wait for three servers that agree.
add_time_server ntp.conf '\ntos minsane 1'
printf '[Time]\nNTP=\nNTP=%s\n' "$AWS_TIME_SERVER" >>/etc/systemd/timesyncd.conf
systemctl try-restart chronyd ntpd ntp systemd-timesyncd
