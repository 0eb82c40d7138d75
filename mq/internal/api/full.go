package api

import (
	"encoding/binary"
	"io"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

// A connection beyond the limit has helloWait to send helloBytesMax, and turningAwayMax of them at a time. Others are closed at once.
const (
	helloWait      = 250 * time.Millisecond
	helloBytesMax  = 1 << 10
	turningAwayMax = 16
)

// turnAway closes a connection for which there is no room. The protocol has no word for that, so only this module's client is told: by an error
// that Kafka never gives to ApiVersions.
func turnAway(nc net.Conn) {
	defer nc.Close()
	_ = nc.SetDeadline(time.Now().Add(helloWait))
	var size uint32
	if binary.Read(nc, binary.BigEndian, &size) != nil || size < 8 || size > helloBytesMax {
		return
	}
	frame := make([]byte, size)
	if _, err := io.ReadFull(nc, frame); err != nil || int16(binary.BigEndian.Uint16(frame)) != keyApiVersions {
		return
	}
	cl := call{api: apis[keyApiVersions]}
	body, err := cl.parseHeader(frame, new(wire.Steady))
	if err != nil || !cl.api.serves(cl.version) || wire.Decode(cl.req, body) != nil || cl.req.(*kmsg.ApiVersionsRequest).ClientSoftwareName != "vivarium" {
		return
	}
	resp := kmsg.NewApiVersionsResponse()
	resp.Version, resp.ErrorCode = cl.version, int16(kerr.ThrottlingQuotaExceeded)
	out := resp.AppendTo(binary.BigEndian.AppendUint32(make([]byte, 4), uint32(cl.corr)))
	binary.BigEndian.PutUint32(out, uint32(len(out)-4))
	_, _ = nc.Write(out) // the connection ends either way
}
