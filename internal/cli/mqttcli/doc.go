// Package mqttcli reads the file of -mqtt-config, with a gateway's TLS, routes, users, rules and limits, and has the
// subcommand mqtt-user, which makes a user's line. mq/docs/mqtt.md describes the file.
package mqttcli
