// Package zoocfg reads how an Apache ZooKeeper is configured: zoo.cfg with its dynamic configuration and myid, JAAS
// files, and what zkCli takes for TLS. Package zk declares what comes out for its users.
package zoocfg
