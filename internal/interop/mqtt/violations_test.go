package mqtt_test

import (
	"encoding/hex"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
)

// Both servers end the connection that breaks the protocol, and no other. The reason is required of the gateway only:
// Mosquitto's differs between its releases, and is often missing.
func TestViolations(t *testing.T) {
	t.Parallel()
	for _, server := range servers {
		t.Run(server.name, func(t *testing.T) {
			addr := server.start(t, freePort(t))
			bystander := connect(t, addr, "bystander")
			bystander.subscribe("a", 1)
			for _, v := range []struct {
				name, data string
				reason     packet.ReasonCode
			}{
				{"second CONNECT", "100e 00044d515454 05 02 0000 00 000163", packet.ProtocolError},
				{"QoS 3", "3606 000161 0001 00", packet.MalformedPacket},
				{"packet identifier 0", "3206 000161 0000 00", packet.ProtocolError},
				{"wildcard in a name", "3004 000123 00", packet.TopicNameInvalid},
				{"NUL in a name", "3004 000100 00", packet.MalformedPacket},
				{"control character in a name", "3004 000101 00", packet.MalformedPacket},
				{"topic alias 0", "3007 000161 03 230000", packet.TopicAliasInvalid},
				{"unknown topic alias", "3006 0000 03 230001", packet.ProtocolError},
				{"repeated property", "3008 000161 04 0100 0100", packet.ProtocolError},
				{"misplaced wildcard", "8208 0001 00 00026123 00", packet.TopicFilterInvalid},
				{"five bytes of length", "30 ffffffff7f", packet.MalformedPacket},
			} {
				c := dialRaw(t, addr, packet.V5)
				c.request(&packet.Connect{ClientID: "c", CleanStart: true})
				data, err := hex.DecodeString(strings.ReplaceAll(v.data, " ", ""))
				require.NoError(t, err)
				_, err = c.conn.Write(data)
				require.NoError(t, err)
				reason := c.awaitEnd()
				if t.Logf("%s: %q", v.name, reason); server.name == "gateway" {
					require.Equal(t, v.reason.String(), reason, v.name)
				}
				bystander.publish("a", v.name)
				bystander.expect(v.name)
			}
		})
	}
}
