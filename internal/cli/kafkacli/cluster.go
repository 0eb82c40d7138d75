package kafkacli

import (
	"cmp"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file implements "vivarium cluster", which imitates kafka-cluster.sh. A flag is declared by its names, its
// argument and its help text. A verb is tested for like a flag.

var clusterTool = &tool{
	name: "cluster", script: "kafka-cluster", about: "prints the cluster's id and brokers", run: cluster,
	verbs: []verb{
		{"cluster-id", "print the id"},
		{"list-endpoints", "print the live brokers"},
		{"unregister", "remove a broker's registration from Apache Kafka's controller"},
	},
	flags: []flag{
		{"bootstrap-server|b|server", bootstrapFlag.arg, bootstrapFlag.help},
		{"command-config|config|c", configFileFlag.arg, configFileFlag.help},
		secretFlag,
		controllerFlag, jsonFlag,
		{"id|i", "INT", "the broker to unregister"},
		{"include-fenced-brokers", "", "refused"},
	},
}

type brokerRow struct {
	ID   int32  `json:"id"`
	Host string `json:"host"`
	Port int32  `json:"port"`
	Rack string `json:"rack"`
}

type clusterRow struct {
	ID string `json:"id"`
}

func cluster(c *call) error {
	if c.hasFlag("include-fenced-brokers") {
		return usagef("--include-fenced-brokers: this program lists only live brokers")
	}
	err := cmp.Or(
		c.refuseController(),
		c.ifGiven("unregister").require("id"),
		c.ifGiven("id").require("unregister"),
		c.atMostOneOf("unregister", "json"),
	)
	if err != nil {
		return err
	}
	if err := c.connect(adminClientID); err != nil {
		return err
	}
	if err := c.loadCluster(c.stepContext()); err != nil {
		return err
	}

	switch {
	case c.hasFlag("unregister"):
		return unregister(c)
	case c.hasFlag("cluster-id"):
		addJSONRow(c, clusterRow{c.cluster.ID})
		c.printf("Cluster ID: %s\n", c.cluster.ID)
		return nil
	}

	// The verb is list-endpoints. Only live brokers are known, so all are shown as unfenced.
	var rows [][]string
	hostWidth, rackWidth := 0, 0
	for _, b := range c.cluster.Brokers {
		addJSONRow(c, brokerRow(b))
		hostWidth = max(hostWidth, len(b.Host))
		rackWidth = max(rackWidth, len(b.Rack))
		rows = append(rows, []string{fmt.Sprint(b.ID), b.Host, fmt.Sprint(b.Port), cmp.Or(b.Rack, "null"), "unfenced", "broker"})
	}
	c.printf("%s", table(
		rows,
		col("ID", 10),
		col("HOST", hostWidth),
		col("PORT", 10),
		col("RACK", cmp.Or(rackWidth, 10)),
		col("STATE", 10),
		col("ENDPOINT_TYPE", 15),
	))
	return nil
}

func unregister(c *call) error {
	req := &kmsg.UnregisterBrokerRequest{BrokerID: int32(c.flagNumber("id", -1))}
	err := request(c, c.toAnyBroker, req, func(r *kmsg.UnregisterBrokerResponse) error {
		return responseError("broker "+c.flagText("id"), r.ErrorCode, r.ErrorMessage)
	})
	if isUnsupported(err) { // as in any cluster on ZooKeeper, where a registration ends with its session
		c.printf("The target cluster does not support the broker unregistration API.\n")
		return nil
	}
	if err != nil {
		return err
	}
	c.printf("Broker %d is no longer registered.\n", req.BrokerID)
	return nil
}
