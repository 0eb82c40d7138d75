// Package zoocfg reads Apache ZooKeeper's configuration: zoo.cfg with its dynamic configuration and myid, JAAS files,
// and zkCli's TLS settings. Package zk exports the results to users.
package zoocfg
