// Package acl has Kafka's access control lists: what they are made of, what a set of them allows, and how its
// authorizer keeps them in znodes.
//
//	/kafka-acl/Topic/orders                  {"version":1,"acls":[{"principal":"User:a","permissionType":"Allow","operation":"Read","host":"*"}]}
//	/kafka-acl-extended/prefixed/Topic/ord   the same, for every topic whose name begins so
//
// A List keeps a znode's value, so that a change decodes only the entries that differ.
//
// A znode that cannot be read might hold a denial, so it denies everything about its resource. The package is pure.
package acl
