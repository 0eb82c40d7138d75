// Package server implements the MQTT gateway. Package mqtt is its public API, and mq/mqtt/DESIGN.md has its invariants
// and formats.
//
// Three types have nested lifetimes:
//
//   - A [Gateway] owns the listeners and the memory budgets, from Start to Close (gateway.go).
//   - A backend owns the connections to the cluster and the background work, for one ZooKeeper session (backend.go).
//   - A conn serves one client, and ends with its backend at the latest (connect.go, conn.go).
//
// To follow a message, read publish.go, feed.go and write.go in that order.
package server
