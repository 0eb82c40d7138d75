// Package admin carries out the requests that change a cluster.
package admin
