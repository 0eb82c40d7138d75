// Package promtext writes version 0.0.4 of Prometheus' text format. It has no state and starts no goroutine.
package promtext
