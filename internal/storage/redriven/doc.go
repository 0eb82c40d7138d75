// Package redriven is the stored form of a queue's redrive marks, which say which dead letters it has redriven or
// dropped. Brokers and clients update the marks, and vivarium copy translates them to another cluster's offsets.
package redriven
