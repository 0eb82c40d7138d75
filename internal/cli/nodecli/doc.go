// Package nodecli has the commands for setting up and resizing a cluster of nodes: secret, remove-node and spread.
package nodecli
