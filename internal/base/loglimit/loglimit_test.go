package loglimit

import (
	"fmt"
	"log/slog"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
)

func limited(t *testing.T, test func(t *testing.T, log *slog.Logger, stop func(), out *testlog.Buffer)) {
	synctest.Test(t, func(t *testing.T) {
		out := &testlog.Buffer{}
		log, stop := Wrap(slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelDebug})))
		defer stop()
		test(t, log, stop, out)
	})
}

func TestRepeatsAreCounted(t *testing.T) {
	limited(t, func(t *testing.T, log *slog.Logger, stop func(), out *testlog.Buffer) {
		for i := range 80 {
			log.With("broker", 1).Warn("failed", "offset", i, "err", fmt.Errorf("read tcp 10.0.0.1:%d: reset", 40000+i))
			time.Sleep(time.Second / 8)
		}
		log.With("broker", 2).Warn("failed", "offset", 0, "err", "read tcp 10.0.0.1:40000: reset")
		log.With("broker", 1).Warn("failed", "offset", 0, "err", "another cause")
		require.Equal(t, sameMax+2, out.Count("failed"))

		time.Sleep(window)
		require.Equal(t, 1, out.Count("omitted=75\n"), "the count comes without another line")
		for range sameMax + 2 {
			log.Warn("failed")
		}
		stop()
		require.Equal(t, 1, out.Count("msg=failed omitted=2\n"))
	})
}

func TestWhatIsNeverLeftOut(t *testing.T) {
	limited(t, func(t *testing.T, log *slog.Logger, _ func(), out *testlog.Buffer) {
		const n = linesKept + 100
		for i := range n {
			log.Error("offline", "partition", i, "cure", "to accept it, run vivarium elect t "+strconv.Itoa(i))
		}
		for range 2 * messageMax {
			log.Debug("detail")
			log.InfoContext(Exempt(t.Context()), "change")
		}
		require.Equal(t, []int{n, 2 * messageMax, 2 * messageMax}, []int{out.Count("offline"), out.Count("detail"), out.Count("change")})
		require.Len(t, log.Handler().(*handler).lines, linesKept)
	})
}

func TestManyDifferentLinesAreBounded(t *testing.T) {
	limited(t, func(t *testing.T, log *slog.Logger, stop func(), out *testlog.Buffer) {
		for i := range 3000 {
			log.Warn("following", "partition", i)
			log.Error("broken", "partition", i)
			log.Info("text " + strconv.Itoa(i))
		}
		require.Equal(t, []int{messageMax, errorMax}, []int{out.Count("following"), out.Count("broken")})
		require.Len(t, log.Handler().(*handler).messages, messagesKept+1)
		stop()
		require.Equal(t, 1, out.Count("msg=following partition=2999 omitted=2900\n"))
	})
}

func TestWrapsOnce(t *testing.T) {
	limited(t, func(t *testing.T, log *slog.Logger, _ func(), _ *testlog.Buffer) {
		for _, log := range []*slog.Logger{log.With("a", 1), slog.New(slog.DiscardHandler)} {
			again, _ := Wrap(log)
			require.Same(t, log, again)
		}
	})
}

func TestOmittedLineKeepsItsValues(t *testing.T) {
	limited(t, func(t *testing.T, log *slog.Logger, stop func(), out *testlog.Buffer) {
		isr := []int32{1}
		for range sameMax + 1 {
			log.Warn("failed", "isr", isr)
		}
		isr[0] = 2
		stop()
		require.Equal(t, 1, out.Count("isr=[1] omitted=1"))
	})
}

func TestDefaultFollowsSetDefault(t *testing.T) {
	first := testlog.Default(t)
	log := OrDefault(nil).With("broker", 1).WithGroup("disk")
	second := testlog.Default(t)
	log.Info("harmless")
	log.Error("full", "free", 0)
	require.Regexp(t, `^time=\S+ level=ERROR msg=full broker=1 disk.free=0\n$`, second.String())

	slog.SetDefault(log)
	log.Warn("no recursion")
	require.Equal(t, 1, first.Count("no recursion"))
}

func TestThrottlePassesEachKeyOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var throttle Throttle
		for i := range keysMax {
			require.True(t, throttle.DueFor(strconv.Itoa(i)))
		}
		time.Sleep(time.Minute - 1)
		require.False(t, throttle.DueFor("0"))
		require.False(t, throttle.Due(), "one key too many")

		time.Sleep(time.Nanosecond)
		require.True(t, throttle.DueFor("0"))
		require.True(t, throttle.Due())
		require.False(t, throttle.Due())
	})
}
