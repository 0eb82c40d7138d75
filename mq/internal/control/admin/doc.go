// Package admin carries out the requests that change a cluster: topics, elections, reassignments, configurations, ACLs,
// users, quotas, producer ids, and offsets in znodes. A request takes one of two ways:
//
//   - If only the controller may make the change, the request goes to the controller's state machine: directly if this
//     broker is the controller, and otherwise over the network.
//   - Any other change is written to ZooKeeper by this broker, on condition that the znode has not changed meanwhile.
//
// Most calls then wait, for a limited time, until this broker's image, its copy of the metadata, shows the change.
//
// An [Admin] owns a block of producer ids to hand out. It runs one goroutine for each topic that it is creating
// automatically. The broker also runs [Admin.KeepFoldingACLs]: changes of ACLs may go to a journal first, and that loop
// merges them into the znodes that Kafka's tools read.
//
// A broker's configurations are written in Kafka's format, with Kafka's notification below /config/changes, which stays
// for 15 minutes. No request tells the other brokers. Each applies the configuration when its own image shows it, so
// what Apache Kafka's tools write into ZooKeeper takes effect in the same way.
package admin
