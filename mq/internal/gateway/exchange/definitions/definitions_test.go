package definitions

import (
	"encoding/binary"
	"math/rand/v2"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

const sample = `{
	"original_vhost_name": "café", "metadata": {"default_queue_type": "quorum"}, "limits": [],
	"users": [{"name": "ann"}],
	"parameters": [{"component": "vhost-limits", "name": "limits"}],
	"policies": [{"name": "p", "pattern": "^(?!amq\\.)", "definition": {"message-ttl": 5}}],
	"exchanges": [{"name": "x", "type": "headers", "arguments": []}, {"name": "amq.rabbitmq.log", "type": "topic"}],
	"queues": [{"name": "q", "type": "stream"}, {"name": "amq.gen-1"}, {"name": "q"}],
	"bindings": [
		{"source": "x", "destination": "q", "destination_type": "queue", "arguments": {"a": 9007199254740993, "b": [1.5, {"c": true}]}},
		{"source": "amq.topic", "destination": "amq.gen-1", "destination_type": "queue"}
	]
}`

func TestParse(t *testing.T) {
	f, err := Parse([]byte(sample), nil)
	require.NoError(t, err)
	require.True(t, f.HasUsers)
	require.Equal(t, []string{"parameters[0]"}, f.Skipped)
	require.Len(t, f.Exchanges, 1)
	require.Len(t, f.Queues, 1)
	require.Len(t, f.Bindings, 1)
	require.Equal(t, `{"a":9007199254740993,"b":[1.5,{"c":true}]}`, f.Bindings[0].Object.Arguments.String())

	options, invalid := f.Queues[0].Object.Options(f.Hosts["café"])
	require.Nil(t, invalid)
	require.True(t, options.Quorum)
	require.EqualValues(t, 5, options.TTLMillis)

	windows := "\ufeff" + strings.ReplaceAll(sample, "\n", "\r\n")
	wide, err := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(windows)))
	require.NoError(t, err)
	for _, saved := range [][]byte{[]byte(windows), wide} {
		same, err := Parse(saved, nil)
		require.NoError(t, err)
		require.Equal(t, f, same)
	}
}

func TestFaultsNameTheirPlace(t *testing.T) {
	for _, c := range []struct{ old, new, want string }{
		{sample, "", "line 1"},
		{sample, `{"name": "a package"}`, "none of vhosts"},
		{sample, `[]`, "got a JSON array, want an object"},
		{"café", "caf\xe9", "not UTF-8"},
		{`"ann"}]`, `"ann"},]`, "line 3"},
		{`"quorum"`, `"stream"`, `metadata.default_queue_type: "stream"`},
		{"vhost-limits", "operator_policy", `parameters[0].component: "operator_policy"`},
		{"message-ttl", "federation-upstream", "policies[0].definition: federation-upstream"},
		{": 5}", ": 5.0}", "policies[0].definition: message-ttl: expected integer"},
		{": 5}", `: "5"}`, "policies[0].definition: message-ttl: expected integer"},
		{"^(?!", "a(?=", "policies[0].pattern"},
		{`"pattern"`, `"patern"`, "policies[0].pattern: it is missing"},
		{`"p",`, `"p", "apply-to": "streams",`, `policies[0].apply-to: "streams"`},
		{"headers", "x-consistent-hash", `exchanges[0].type: "x-consistent-hash"`},
		{"headers", "x-delayed-message", "exchanges[0].arguments: x-delayed-type"},
		{`"type": "stream"`, `"arguments": {"x-queue-type": "stream"}`, "queues[0].arguments: x-queue-type"},
		{`"type": "stream"`, `"durable": "yes"`, "queues[0].durable: got a JSON string, want true or false"},
		{`"type": "stream"`, `"durable": false`, `queues[2]: an earlier entry defines "q" with another durable`},
		{`"type": "stream"`, `"vhost": "bar"`, `queues[0].vhost: the virtual host "bar"`},
		{`"source": "x"`, `"source": "y"`, `bindings[0].source: there is no exchange "y"`},
		{`"destination": "q"`, `"destination": "r"`, `bindings[0].destination: there is no queue "r"`},
		{`"a":`, `"x-match":`, "bindings[0].arguments: x-match"},
		{"9007199254740993", "99007199254740993000", "bindings[0].arguments.a"},
		{"1.5", strings.Repeat("[", 40) + strings.Repeat("]", 40), "bindings[0].arguments.b: values are nested"},
		{"1.5", strings.Repeat("1,", 1000) + "1", "bindings[0].arguments: the arguments have"},
	} {
		_, err := Parse([]byte(strings.Replace(sample, c.old, c.new, 1)), nil)
		require.ErrorContains(t, err, c.want)
	}
}

// checkStorable fails if Parse accepts what a gateway could not read back from its znodes.
func checkStorable(t *testing.T, data []byte) {
	f, err := Parse(data, nil)
	if err != nil {
		return
	}
	var znodes []topology.Znode
	for _, host := range f.Hosts {
		znodes = append(znodes, topology.Znode{Host: host})
	}
	for _, q := range f.Queues {
		znodes = append(znodes, topology.Znode{Queue: &q.Object})
	}
	for _, b := range f.Bindings {
		znodes = append(znodes, topology.Znode{Binding: &b.Object})
	}
	for _, z := range znodes {
		read, err := topology.Decode(z.Encode())
		require.NoError(t, err, "%s", data)
		require.Equal(t, z.Encode(), read.Encode())
	}
}

func TestDamagedFiles(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		data := []byte(sample)
		data[random.IntN(len(data))] = data[random.IntN(len(data))]
		checkStorable(t, data)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(sample))
	f.Fuzz(checkStorable)
}
