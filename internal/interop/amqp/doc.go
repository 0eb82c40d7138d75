// Package amqp judges the AMQP gateway by other people's programs. RabbitMQ is the reference, and every test runs on
// both servers. Under -short only the tutorials run, on the gateway.
//
//	go test ./amqp
//	go test ./amqp -run 'TestAMQPScripts$' -seeds 100-149
//	go test ./amqp -run 'TestKombuSuite$'    # needs root, for a network namespace
package amqp
