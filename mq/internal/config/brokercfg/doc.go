// Package brokercfg holds a broker's configuration: it fills in defaults, validates values, describes them for
// DescribeConfigs, and turns the configs of topics and groups into typed settings.
//
// The package owns no mutable state and starts no goroutines. A Config does not change once the broker has started.
// Values that change at run time come from the metadata image that the caller passes in.
//
// # Adding a setting
//
// A broker setting is written in two places:
//
//  1. A row in the table of package configkeys (table.go, section propertyKeys) gives its name, type, default, bounds
//     and field.
//  2. That field in [Settings] holds the value for the code that uses it.
//
// Files, validation and DescribeConfigs all follow the row. If the setting is to be a field of the public mq.Config as
// well, its row goes into the section fieldKeys and its field into [Config]; package mq copies the value by name. The
// table is in a package of its own because the client reads its TLS and SASL keys and must not depend on zk or wal.
//
// Topic configs are rows of the same table, which [Config.PartitionSettings] reads. Group configs are listed in
// group_keys.go.
//
// # Precedence
//
// A topic's own value applies first, then the znodes /config/brokers/ID and /config/brokers/<default>, then the value
// that the broker was started with, then the default. Values that Apache Kafka's tools write to ZooKeeper count too.
// [File] tells DescribeConfigs which of the values at the start came from a server.properties.
//
// An unknown key or an invalid value in a znode stays there and is treated as not set. Keys without effect are
// validated and stored, and their documentation in DescribeConfigs says so.
package brokercfg
