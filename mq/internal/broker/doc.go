// Package broker implements mq.Broker, mq.Cluster and mq.Node.
package broker
