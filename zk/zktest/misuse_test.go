package zktest_test

import (
	"errors"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// victim is a test that may end without ending the real one.
type victim struct {
	testing.TB
	said string
}

func (v *victim) Fatal(args ...any) { v.Fatalf("%s", fmt.Sprint(args...)) }

func (v *victim) Fatalf(format string, args ...any) {
	v.said = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

// What cannot be meant ends the test, and says why.
func TestMisuse(t *testing.T) {
	for want, misuse := range map[string]func(e *zktest.Ensemble){
		"there is no server 9: they are [1 2 3]":        func(e *zktest.Ensemble) { e.Isolate(1, 9) },
		"there is no server 0: they are [1 2 3]":        func(e *zktest.Ensemble) { e.SlowDisk(0, time.Second) },
		"there is no server 4: they are [1 2 3]":        func(e *zktest.Ensemble) { e.FailDisk(4, errors.New("broken")) },
		"there is no server 7: they are [1 2 3]":        func(e *zktest.Ensemble) { e.ConnectTo(7) },
		"ConnectTo names no server":                     func(e *zktest.Ensemble) { e.ConnectTo() },
		"kill: zk: no server 8":                         func(e *zktest.Ensemble) { e.Kill(8) },
		"restart: zk: no server 8":                      func(e *zktest.Ensemble) { e.Restart(8) },
		"the fault for get: there is no such operation": func(e *zktest.Ensemble) { e.Inject("get", zktest.Fault{}) },
		"there is no session 0x7":                       func(e *zktest.Ensemble) { e.ExpireSession(7) },
		"not made by Connect": func(e *zktest.Ensemble) {
			c, err := e.Ensemble.Connect(t.Context())
			require.NoError(t, err)
			defer c.Close()
			e.CutOff(c)
		},
	} {
		v := &victim{TB: t}
		done := make(chan struct{})
		go func() {
			defer close(done)
			misuse(zktest.Start(v, zk.EnsembleConfig{Servers: 3}))
		}()
		<-done
		require.Contains(t, v.said, want)
	}
}
