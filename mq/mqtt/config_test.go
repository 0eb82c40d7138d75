package mqtt

import (
	"context"
	"crypto/tls"
	"log/slog"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

func TestEveryFieldIsPassedOn(t *testing.T) {
	full := Config{
		Cluster: new(mq.Cluster), Node: new(mq.Node),
		Kafka: mq.ClientConfig{Seeds: []string{"broker"}}, Zookeeper: zk.ClientConfig{SessionTimeout: 1},
		ACL: []zk.ACL{{}}, Name: "name", Routes: []Route{{}}, Logger: slog.Default(),
		Address: "address", Network: struct{ mq.Network }{}, TLS: new(tls.Config), AllowInsecure: true,
		Authenticate: func(context.Context, *Login) error { return nil },
		Authorize:    func(*ClientInfo, Action, string) bool { return true },
	}
	for field, value := range reflect.ValueOf(&full).Elem().Fields() {
		if value.CanInt() {
			value.SetInt(1)
		}
		require.False(t, value.IsZero(), "this test needs a value for %s", field.Name)

		var alone Config
		reflect.ValueOf(&alone).Elem().FieldByIndex(field.Index).Set(value)
		converted := alone.serverConfig()
		passedOn := false
		for _, part := range []any{converted, converted.Cluster, converted.Endpoint} {
			if copied := reflect.ValueOf(part).FieldByName(field.Name); copied.IsValid() && !copied.IsZero() {
				passedOn = true
			}
		}
		require.True(t, passedOn, "serverConfig forgets %s", field.Name)
	}
}
