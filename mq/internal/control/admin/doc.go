// Package admin carries out the requests that change a cluster: topics, elections, reassignments, configurations, ACLs,
// users, quotas, producer ids, and offsets in znodes. What only the controller may do goes to this broker's controller
// core or is forwarded; any broker does the rest by conditional writes. Most calls then wait, for a limited time, until
// this broker's image, its copy of the metadata, shows the change.
//
// An [Admin] owns a block of producer ids and the set of topics that it is creating automatically, with one goroutine
// for each. The broker gives it one more goroutine, for [Admin.KeepFoldingACLs].
//
// A broker's configurations are written in Kafka's format, with Kafka's notification below /config/changes, which stays
// for 15 minutes. Nothing is restarted or sent: each broker applies what its next image shows, so what Apache Kafka's
// tools write into ZooKeeper counts too.
package admin
