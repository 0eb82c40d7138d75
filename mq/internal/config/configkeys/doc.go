// Package configkeys holds the table of broker and topic configs, and reads Kafka's properties files.
//
// table.go lists each key once, with its type, defaults, bounds, synonyms and documentation. Package brokercfg takes
// defaults, validation and DescribeConfigs from that table, and explains how to add a key.
//
// [Parse] validates each line of a server.properties by itself. The methods of [File] then combine related keys into
// listeners, TLS and SASL settings, from which package mq builds a Config. [OfClient] does the same for a client's
// properties, so this package must not depend on zk or wal. Environment variables and overrides replace lines of the
// file (settings.go), and the file of a KRaft server is translated into the configuration of a node (kraft.go).
// [OfAddress] reads the settings in an address of mq.Open.
//
// The table is read-only after initialization, and the package starts no goroutines.
package configkeys
