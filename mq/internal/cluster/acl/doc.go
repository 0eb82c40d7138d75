// Package acl has Kafka's access control lists: what they are made of, what a set of them allows, and how its
// authorizer keeps them in znodes.
//
//	/kafka-acl/Topic/orders                  {"version":1,"acls":[{"principal":"User:a","permissionType":"Allow","operation":"Read","host":"*"}]}
//	/kafka-acl-extended/prefixed/Topic/ord   the same, for every topic whose name begins so
//
// A znode that cannot be read might hold a denial, so it denies everything about its resource. The package is pure.
//
// # Journals
//
// Kafka's znode has all ACLs of a resource, so n changes would write n² entries. A series of changes to a long list
// therefore goes to a second znode, the journal, with a line for each entry that is added or removed:
//
//	/kafka-acl-extended/journals/%2Fkafka-acl%2FTopic%2Forders
//	-{"principal":"Vivarium:journal","permissionType":"Deny","operation":"All","host":"4294967338"}
//	-{"principal":"User:*","permissionType":"Deny","operation":"All","host":"*"}
//	+{"principal":"User:b","permissionType":"Deny","operation":"Read","host":"*"}
//
// The multi that begins a journal adds two entries to Kafka's znode, which the journal's first lines remove again:
//
//   - The link, whose host is the journal's id. A journal counts only while Kafka's znode holds its link, so it is
//     never applied to an earlier or a later list.
//   - The guard, which denies everybody everything. A reader that lacks the journal, such as an earlier release,
//     therefore misses no denial. If the list has that entry as an ACL of its own, the journal does not remove it.
//
// To fold a journal is to write the resulting list to Kafka's znode, and to delete the journal or begin the next in the
// same multi. Each write is conditional on the versions of both znodes.
//
// Other programs may change Kafka's znode meanwhile, and the journal is applied on top of that. The journal must not
// undo a restriction that they add. So a change folds the journal if it removes a denial, or adds an entry that Kafka's
// znode has.
package acl
