// Package rabbitmq installs RabbitMQ for the modules interop and bench, once, into the user's cache directory, and
// writes the commands that run it on loopback. The caller starts and ends the processes.
package rabbitmq
