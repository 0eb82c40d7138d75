// Package backend is the contract between a broker's network layer and the parts that do the work.
//
// Package api decodes requests and calls the interfaces of a [Backend]. The replicas, the coordinators, the queues and
// the admin service implement them, and neither side imports the other. The package also has the rules that both sides
// must agree on: how internal topics are configured, and how a request is forwarded to the controller.
//
// It owns no state and starts no goroutines.
package backend
