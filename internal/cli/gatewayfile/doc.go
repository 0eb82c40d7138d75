// Package gatewayfile reads the files of -mqtt-config, -amqp-config and -stomp-config. A line is a keyword and its
// arguments, or a comment. The keywords for TLS are the same in all of them, and each protocol adds its own.
package gatewayfile
