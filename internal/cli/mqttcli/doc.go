// Package mqttcli reads the file of -mqtt-config, with a gateway's TLS, routes, users, rules and limits, and has the
// subcommands mqtt-user, which makes a user's line, and mqtt-sessions. mq/mqtt/README.md describes the file.
package mqttcli
