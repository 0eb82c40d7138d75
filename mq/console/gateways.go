package console

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/zk"
)

// gatewaysPause is how often the console looks for gateways.
const gatewaysPause = 3 * time.Second

// gatewayKinds says which gateways have run on the cluster. The page has a tab only for those.
type gatewayKinds struct {
	MQTT bool `json:"mqtt"`
	AMQP bool `json:"amqp"` // or STOMP
}

// pollGateways looks for the gateways' znodes. While ZooKeeper does not respond, it returns its last result.
func (be *backend) pollGateways(ctx context.Context) gatewayKinds {
	last, _ := be.gateways.latest()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	client, err := be.zookeeper.get(ctx)
	if err != nil {
		return last
	}

	kinds, err := findGateways(ctx, client, be.mqttNames())
	if client.Err() != nil { // the client has ended, so the next poll must connect anew
		be.zookeeper.discard()
	}
	if err != nil {
		return last
	}
	return kinds
}

// findGateways counts a znode that the console may not read as a gateway's, whose view then explains the ACL.
func findGateways(ctx context.Context, client *zk.Client, mqttNames []string) (gatewayKinds, error) {
	roots, err := amqpRoots(ctx, client)
	if err != nil {
		return gatewayKinds{}, err
	}
	var reads []zk.Op
	for _, name := range firstN(mqttNames, listMax) {
		reads = append(reads, zk.GetOp("/"+name+"/clients"))
	}
	results, err := client.MultiRead(ctx, reads...)
	if err != nil {
		return gatewayKinds{}, err
	}

	exists := func(r zk.OpResult) bool { return !errors.Is(r.Err, zk.ErrNoNode) }
	return gatewayKinds{MQTT: slices.ContainsFunc(results, exists), AMQP: len(roots) > 0}, nil
}
