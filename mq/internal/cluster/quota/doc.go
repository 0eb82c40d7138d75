// Package quota has the users, client ids and addresses that Kafka keeps configurations of, which of their quotas holds
// for a client, and the bucket that measures against one.
//
//	/config/users/U             quotas, and the passwords for SCRAM
//	/config/users/U/clients/C
//	/config/clients/C
//	/config/ips/A
//
// A name is percent-encoded, or it is <default>. The package is pure.
package quota
