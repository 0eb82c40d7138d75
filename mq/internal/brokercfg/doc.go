// Package brokercfg holds a broker's configuration: its defaults and validation, the keys that brokers, topics and
// groups can be given at run time, and what their values mean.
//
// The package has no mutable state and starts no goroutines. Values that change at run time come from the metadata
// image that the caller passes in.
package brokercfg
