// Package definitions reads the definitions.json of RabbitMQ: the export of a cluster, by the management API or by
// rabbitmqctl, or that of one virtual host. It checks all that shows without a cluster. Each error names its place in
// the file, such as queues[3].arguments.
package definitions
