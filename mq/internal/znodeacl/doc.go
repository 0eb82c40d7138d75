// Package znodeacl closes the brokers' znodes to other clients of the ensemble (mq.Config.ZookeeperSetACL).
//
// A cluster is closed when the ACL of /brokers/ids is. A new cluster begins that way. In an open cluster, a broker that
// logs in keeps creating open znodes, since brokers without a login must be able to write them. Only its registration
// gets the brokers' ACL, which shows the others its login. When the registrations of all brokers show the same login,
// each broker starts to create closed znodes, and closes those that exist.
//
// Every broker checks all znodes again in each session and from time to time. No record of progress is kept, so a kill
// at any step loses nothing.
package znodeacl
