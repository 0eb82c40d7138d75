// Package quota models Kafka's client quotas. It defines the entities that can be configured (users, client ids and
// addresses), finds the quota that applies to a client, and measures usage against it.
//
//	/config/users/U             quotas, and the passwords for SCRAM
//	/config/users/U/clients/C
//	/config/clients/C
//	/config/ips/A
//
// A name is percent-encoded, or it is <default>. The package is pure.
package quota
