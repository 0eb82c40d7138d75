// Package stomp judges the STOMP gateway by RabbitMQ's plugin. The same frames go to both, and each difference between
// their responses has a name. stomp.py runs one story on both.
//
//	go test ./stomp -run 'TestStompPy$'
//	go test ./stomp -run 'TestStompAsRabbitMQ$' -seeds 100-299
package stomp
