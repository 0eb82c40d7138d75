package mq

import "context"

// AddBroker starts one more broker, under the next id, and returns when the running ones know it. It gets replicas of new topics, and others by
// Client.Reassign. To start the cluster again on the same DataDir, set ClusterConfig.Brokers to its highest id.
func (c *Cluster) AddBroker(ctx context.Context) (id int32, err error) {
	return c.cluster.Add(ctx)
}

// RemoveBroker moves a broker's replicas to the others as Client.DrainBroker does, stops it and forgets it. After an error it is still one of the
// cluster's. The last broker that runs cannot be removed.
func (c *Cluster) RemoveBroker(ctx context.Context, id int32) error {
	client, err := c.Connect(ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	defer c.Broker(id) // which lets go of one that has ended
	return c.cluster.Remove(ctx, id, func() error { return client.DrainBroker(ctx, id) })
}
