// Package mqtt judges the MQTT gateway and its codec by other people's programs. Mosquitto is the reference: a test
// that needs nothing but MQTT runs on both servers.
//
//	go test -short ./mqtt
//	go test ./mqtt -run 'TestScripts$' -seeds 100-599
//	go test ./mqtt -run 'TestPahoSuite$'    # needs root, for a network namespace
package mqtt
