// Package znodeacl protects the brokers' znodes from other clients of the ensemble (mq.Config.ZookeeperSetACL). A znode
// is "closed" if it has the brokers' ACL, which does not let everybody write, and "open" otherwise.
//
// A cluster is closed if /brokers/ids is, and a new cluster starts closed. In an open cluster, a broker with a login
// keeps creating open znodes, because brokers without a login must be able to write them. Only its registration gets
// the brokers' ACL, which shows its login to the other brokers. Once the registrations of all brokers show the same
// login, each broker starts to create closed znodes and closes the existing ones.
//
// Every broker checks all znodes again in each session and periodically. No progress is stored, so a broker may be
// killed at any step.
package znodeacl
