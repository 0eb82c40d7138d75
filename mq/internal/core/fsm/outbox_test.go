package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

func TestEachRequestGetsOneReply(t *testing.T) {
	var o Outbox
	var written []int64
	for token := Token(1); token <= 3; token++ {
		o.Send(&PendingWrite{
			Token: token, Deadline: 10 * int64(token),
			Reply: func(code kerr.Code) any { return code },
			Then:  func(offset int64, _ kerr.Code) { written = append(written, offset) },
		})
	}
	sent, _ := o.Ready()

	o.Expire(20)
	o.Written(sent.Writes[0].ID, 100, kerr.None)
	o.Written(sent.Writes[1].ID, 101, kerr.None)
	o.Fail(kerr.NotCoordinator)
	o.Written(sent.Writes[2].ID, 102, kerr.None)

	rd, _ := o.Ready()
	require.Equal(t, []Reply{{1, kerr.CoordinatorNotAvailable}, {2, kerr.None}, {3, kerr.NotCoordinator}}, rd.Replies)
	require.Equal(t, []int64{100, 101}, written, "a write counts even after its request has timed out")
}
