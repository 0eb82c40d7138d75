package wire

// BrokerDiscoveryMillis is how often our client polls for more brokers while it knows only one. A cluster that grows
// from one node relies on that.
const BrokerDiscoveryMillis = 1000

// ClockVersion is the first version of ApiVersions with tagged fields, which ClockTag needs.
const ClockVersion = 3
