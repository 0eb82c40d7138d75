package main

import (
	"slices"
	"testing"

	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestOrdersSurviveAKill(t *testing.T) {
	cluster := mqtest.Start(t) // three real brokers in memory; cluster.Connect() returns a client for your code
	cluster.Produce("orders", "tea")
	cluster.Kill(cluster.Leader("orders", 0))
	cluster.Produce("orders", "cake")

	got := mqtest.Values(cluster.Records("orders"))
	if !slices.Equal(got, []string{"tea", "cake"}) {
		t.Errorf("the orders are %q", got)
	}
}
