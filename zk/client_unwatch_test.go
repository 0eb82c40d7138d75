package zk

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// A server has one watch for all of a client's on a path, so only the end of the last one is a request.
func TestUnwatchEndsOnlyItsWatch(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fakeServers) {
		c, s := f.connect(ClientConfig{Chroot: "/app"})
		var fired []string
		option := func(name string) ReadOption { return Watch(func(Event) { fired = append(fired, name) }) }
		begin := func(watch ReadOption) (respond func()) {
			got := async(func() error { _, _, err := c.Get(t.Context(), "/v", watch); return err })
			q := s.expect(jute.OpGetData)
			return func() {
				s.replyTo(q, 1, &jute.DataResponse{})
				require.NoError(t, got())
			}
		}
		ended, staying, last := option("ended"), option("staying"), option("last")

		begin(ended)()
		respond := begin(staying)
		c.Unwatch("/v", ended) // while the other watch is on its way
		synctest.Wait()
		respond()
		begin(ended)()
		c.Unwatch("/v", ended) // and while it is set
		synctest.Wait()
		s.event(2, EventDataChanged, "/app/v")

		begin(last)()
		c.Unwatch("/v", last)
		s.replyTo(s.expect(jute.OpRemoveWatches), 2)
		c.Unwatch("no path", last)
		c.Unwatch("/v", Watch(nil))
		synctest.Wait()
		require.Equal(t, []string{"staying"}, fired)
		s.Close()
		closeWith(c, f.accept()) // without setWatches before it
	})
}
