// Package reaper deletes empty containers and expired TTL znodes, as ZooKeeper's ContainerManager does.
//
// All servers must delete the same znodes, whatever their clocks say, and none that a client has just used. So only the
// leader scans its tree, and it proposes each deletion as an entry. Applying the entry checks the znode again.
package reaper
