package wire

// BrokerDiscoveryMillis is how often our client polls for more brokers while it knows only one. A cluster that grows
// from one node waits for twice this time after its second broker has appeared, so that clients learn of that broker.
const BrokerDiscoveryMillis = 1000

// ClockVersion is the version of ApiVersions with which to ask a broker for its time. The request for the time is a
// tagged field (ClockTag), and earlier versions have no tagged fields.
const ClockVersion = 3
