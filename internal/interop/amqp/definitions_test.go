package amqp_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq/amqp"
)

// definitionScripts use what the exports define in each virtual host.
var definitionScripts = map[string][]step{
	"shop": {
		declareQueue("dead", "durable", nil), declareQueue("eu", "passive", nil), declareQueue("transient", "", nil), declareQueue("orders.mail", "passive", nil),
		declareExchange("orders", "topic", "durable", table{"alternate-exchange": "unrouted"}), declareExchange("orders", "topic", "durable", nil),
		publish("orders", "order.paid", "mandatory", message{Headers: table{"region": "eu", "tier": int32(1)}}),
		publish("orders", "other", "mandatory", message{Headers: table{"region": "eu", "tier": "1"}}),
		publish("amq.topic", "eu.a", "mandatory", body("a")), publish("transient", "x", "mandatory", body("b")), publish("unrouted", "", "", body("c")),
		get("orders.mail", ""), settle(0, "reject"), awaitCount("dead", 1), get("dead", ""), settle(0, "ack"),
		unbindExchange("by-region", "orders", "#", nil), publish("orders", "other", "mandatory", body("d")), awaitCount("dead", 1),
		declareQueue("orders.new", "durable", table{"x-queue-type": "quorum", "x-delivery-limit": int32(5)}),
		publish("orders", "order.created.eu", "", body("e")), awaitCount("orders.new", 1),
		declareQueue("orders.later", "durable", table{"x-message-ttl": int32(1)}), send("orders.later", "f"), awaitCount("dead", 2),
		declareQueue("orders.later", "durable", table{"x-message-ttl": int32(1), "x-dead-letter-exchange": "dead"}),
		declareQueue("orders.mine", "exclusive", table{"x-max-length": int32(0)}), send("orders.mine", "g"), awaitCount("dead", 3),
	},
	"billing": slices.Concat(
		[]step{
			declareQueue("invoices", "durable", nil), declareQueue("invoices", "durable", table{"x-queue-type": "classic"}),
			declareQueue("mine", "exclusive", nil), declareQueue("later", "durable", nil), declareQueue("later", "durable", table{"x-queue-type": "quorum"}),
			publish("invoices", "due", "mandatory", body("a")),
		},
		// Between the get and the reject, RabbitMQ counts a consumer.
		slices.Repeat([]step{awaitCount("invoices", 1), get("invoices", "").then(settle(0, "reject requeue"))}, 4),
		[]step{awaitCount("invoices", 0), get("invoices", "")},
	),
}

// importInto loads definitions into RabbitMQ, in place of the virtual hosts of an earlier call. vhost is empty for the
// export of a cluster. The user guest keeps its password.
func importInto(t *testing.T, server harness.RabbitMQ, definitions []byte, vhost string) (output string, _ error) {
	path := filepath.Join(t.TempDir(), "definitions.json")
	require.NoError(t, os.WriteFile(path, definitions, 0o600))
	load := "rabbit_definitions:import_raw(Text)"
	if vhost != "" {
		load = fmt.Sprintf(`begin rabbit_vhost:add(<<%q>>, U), rabbit_definitions:import_raw(Text, <<%[1]q>>) end`, vhost)
	}
	return server.Eval(fmt.Sprintf(`U = <<"guest">>, All = <<".*">>,
		[rabbit_vhost:delete(V, U) || V <- [<<"shop">>, <<"billing">>], rabbit_vhost:exists(V)],
		{ok, Text} = file:read_file(%q), ok = %s, rabbit_auth_backend_internal:change_password(U, U, U),
		[rabbit_auth_backend_internal:set_permissions(U, V, All, All, All, U) || V <- rabbit_vhost:list_names()].`, path, load))
}

// TestDefinitions loads three exports of RabbitMQ 4.2.5 into both servers, and compares them.
func TestDefinitions(t *testing.T) {
	read := func(name string) []byte {
		data, err := os.ReadFile(filepath.Join(harness.Root, "..", "shared", "rabbitmq-definitions", name))
		if errors.Is(err, os.ErrNotExist) {
			t.Skip("the exports are not beside the repository")
		}
		require.NoError(t, err)
		return data
	}
	cluster, oneHost, byCommand := read("definitions.json"), read("definitions-one-host.json"), read("definitions-ctl.json")
	reference := harness.StartRabbitMQ(t, false)

	// rabbitmqctl leaves out an internal exchange, and keeps its binding.
	out, err := importInto(t, reference, byCommand, "")
	require.Error(t, err, out)
	require.ErrorContains(t, amqp.Config{Definitions: byCommand}.Validate(), `bindings[2].source: there is no exchange "unrouted"`)
	const list, internal = `"exchanges": [`, `{"vhost": "shop", "name": "unrouted", "type": "fanout", "durable": true, "auto_delete": false, "internal": true},`
	byCommand = bytes.Replace(byCommand, []byte(list), []byte(list+internal), 1)

	for _, export := range []struct {
		name, vhost string
		definitions []byte
	}{{"cluster", "", cluster}, {"one host", "shop", oneHost}, {"rabbitmqctl", "", byCommand}} {
		t.Run(export.name, func(t *testing.T) {
			out, err := importInto(t, reference, export.definitions, export.vhost)
			require.NoError(t, err, out)
			ours := startGatewayWith(t, export.definitions)
			for vhost, script := range definitionScripts {
				if export.vhost == "" || export.vhost == vhost {
					compare(t, reference.AMQP+"/"+vhost, ours+"/"+vhost, script)
				}
			}
		})
	}
}
