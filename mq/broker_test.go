package mq_test

import (
	"context"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// Every field of Config can be set from a file, except those that only a program can supply.
func TestEveryFieldHasAKey(t *testing.T) {
	ofPrograms := []string{"Network", "FS", "Seed", "Logger"}
	ofSeveralKeys := []string{"Listeners", "InterBrokerListenerName", "AllowInsecureNonLoopback", "DataDir", "ExtraDataDirs", "Zookeeper", "Properties", "file", "InterBrokerTLS", "InterBrokerSASL", "Authorizer", "QuotaWindow"}
	for field := range reflect.TypeFor[mq.Config]().Fields() {
		i := slices.IndexFunc(configkeys.Keys, func(k *configkeys.Key) bool { return k.Use == configkeys.InField && k.Field == field.Name })
		if i < 0 {
			require.Contains(t, append(ofPrograms, ofSeveralKeys...), field.Name, "add its key to mq/internal/config/configkeys/table.go")
			continue
		}
		key, value := configkeys.Keys[i], "12345"
		if field.Type.Kind() == reflect.Bool {
			value = "true"
		}
		f, err := harness.FileOf(key.Name + "=" + value)
		require.NoError(t, err)
		var c mq.Config
		f.Fill(&c)
		require.Equal(t, value, key.Value(&c), key.Name)
	}
}

// After all nodes restart, there is a moment when they respond but none is registered. The client's only seed may stay
// down.
func TestClientOutlivesAnEmptyListOfBrokers(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		c, err := mq.Connect(m.Ctx, mq.ClientConfig{Seeds: []string{"a"}, Network: m.Network, RetryBackoff: time.Millisecond, RetryBackoffMax: 8 * time.Millisecond})
		require.NoError(m, err)
		defer c.Close()
		m.Kill(1, 2, 3)
		go func() {
			for c.Metadata().Refresh(m.Ctx) == nil { // so as not to miss the moment
			}
		}()
		m.Start(2, 3)
		ctx, cancel := context.WithTimeout(m.Ctx, time.Second)
		defer cancel()
		require.NoError(m, c.Metadata().Refresh(ctx), "the client knows %v", c.Metadata().View().Brokers)
	})
}

// Brokers that follow each other learn the time from their fetches.
func TestFetchesBringTheClocks(t *testing.T) {
	harness.WithClocks(t, harness.Processes(2), func(t *harness.ClockTest) {
		t.Fill("orders", nil, 1, 2)
		follower := t.Cluster.Broker(2).Clock()
		for range 50 {
			t.Write(&mq.Record{Topic: "orders"})
			t.Elapse(100 * time.Millisecond)
			require.True(t, follower.HeardWithin(1, 1500*time.Millisecond), "a request of its own would come only every 2 s")
		}
	})
}

func TestBrokerComparesClocksBeforeItDatesRecords(t *testing.T) {
	clocks := harness.Processes(3)
	clocks[1].Set(-200 * time.Hour)
	harness.WithDistantClocks(t, clocks, 200*time.Millisecond, func(t *harness.ClockTest) {
		t.Fill("started", nil, 1)
		t.Elapse(5 * time.Second)
		require.Equal(t, []int64{0}, t.Starts("started"))

		require.NoError(t, t.Cluster.Kill(1))
		t.Elapse(5 * time.Second)
		restarted := make(chan error, 1)
		go func() { restarted <- t.Cluster.Restart(t.Ctx, 1) }()
		registered := func(img *metadata.Image) bool { return img.Brokers[1] != nil }
		require.NoError(t, t.Cluster.Broker(2).View().Await(t.Ctx, registered))
		synctest.Wait()
		t.Fill("restarted", nil, 1) // clients do not wait for the end of a start
		require.NoError(t, <-restarted)
		t.Elapse(5 * time.Second)
		require.Equal(t, []int64{0}, t.Starts("restarted"))
	})
}
