// Package replicas runs a broker's replicas of partitions. It gives each its log (package partition) and its protocol
// core (package replica), and keeps them as the cluster's metadata has them.
package replicas
