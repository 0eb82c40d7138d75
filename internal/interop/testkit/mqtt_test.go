package testkit

import (
	"bytes"
	"context"
	"net"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func awaitToken(t *testing.T, token paho.Token) {
	t.Helper()
	require.True(t, token.WaitTimeout(time.Minute), "no response")
	require.NoError(t, token.Error())
}

// connectPaho connects Paho's client, with a session that lasts, and returns a function that waits for its next
// message.
func connectPaho(t *testing.T, c *mqtest.Cluster, address string, options *paho.ClientOptions) (paho.Client, func() string) {
	messages := make(chan string, 16)
	client := paho.NewClient(options.AddBroker("tcp://" + address).SetCleanSession(false).SetAutoReconnect(false).
		SetDefaultPublishHandler(func(_ paho.Client, m paho.Message) { messages <- m.Topic() + " " + string(m.Payload()) }).
		SetCustomOpenConnectionFn(func(u *url.URL, _ paho.ClientOptions) (net.Conn, error) {
			return c.Network.DialContext(context.Background(), "tcp", u.Host)
		}))
	awaitToken(t, client.Connect())
	t.Cleanup(func() { client.Disconnect(1000) })
	return client, func() string {
		select {
		case m := <-messages:
			return m
		case <-time.After(time.Minute):
			return "nothing"
		}
	}
}

// A restored cluster has the sessions with their unread messages, and the retained messages. Clients that were
// connected during the backup are gone there, so their wills are sent.
func TestMQTTThroughABackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		named := func(id string) *paho.ClientOptions { return paho.NewClientOptions().SetClientID(id) }
		original := mqtest.Start(t)
		at := original.MQTT().Addr()
		sensor, _ := connectPaho(t, original, at, named("sensor").SetWill("rooms/sensor", "gone", 1, false))
		absent, next := connectPaho(t, original, at, named("display"))
		awaitToken(t, absent.Subscribe("rooms/#", 1, nil))
		awaitToken(t, sensor.Publish("rooms/attic", 1, false, "30"))
		require.Equal(t, "rooms/attic 30", next())
		synctest.Wait()
		absent.Disconnect(1000)
		time.Sleep(time.Second)
		awaitToken(t, sensor.Publish("rooms/attic", 2, true, "31"))
		var file bytes.Buffer
		_, err := backup.Write(t.Context(), original.Connect(), &file, backup.Config{})
		require.NoError(t, err)

		restored := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Backup: &file})
		at = restored.MQTT().Addr()
		_, next = connectPaho(t, restored, at, named("display"))
		require.ElementsMatch(t, []string{"rooms/attic 31", "rooms/sensor gone"}, []string{next(), next()})
		require.Equal(t, "nothing", next())
		late, next := connectPaho(t, restored, at, named("late"))
		awaitToken(t, late.Subscribe("rooms/attic", 1, nil))
		require.Equal(t, "rooms/attic 31", next())
	})
}
