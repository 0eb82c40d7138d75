// Leader embeds a member of an ensemble, and elects one leader among the processes that run it.
//
//	ZK=mem: go run ./examples/leader
//	ZK='node:data?hosts=a,b,c&secret-file=secret' ./leader    # on each of the machines a, b and c
package main
