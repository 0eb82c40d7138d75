// Package topology is the part of package exchange without I/O: the znodes, the names of topics, the arguments
// of declarations, policies, routing, and the headers of dead letters.
//
// Each znode under the gateways' root holds a [Znode] as JSON:
//
//	hosts/KEY        a Host from definitions, or one that a program has added
//	exchanges/KEY    an Exchange. The built-in ones have no znode
//	queues/KEY       a Queue; ephemeral if it is exclusive
//	bindings/HASH    a Binding; ephemeral if it leads to an exclusive queue
//	consumers/ID     a Consumer; ephemeral
//	connections/ID   a Client; ephemeral
//	gateways/ID      the format that the gateway reads; ephemeral. An odd version asks the gateway to show that it lives
//	locks/NAME       not JSON, but the random token of the holder; ephemeral
//	passwords/N      only the format. Broker N took passwords when it last responded
//
// Readers ignore unknown fields, so a release may add what an earlier one can safely drop. Any other change needs a
// higher [Format]. A gateway leaves such a znode alone and does not route by it, so a format is written only while all
// running gateways read it.
package topology
