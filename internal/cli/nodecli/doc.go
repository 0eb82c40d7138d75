// Package nodecli has the commands that change the size of a running cluster: remove-node and spread.
package nodecli
