//go:build integration

package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLogForTheJournal(t *testing.T) {
	var b bytes.Buffer
	log := new(logFlags).newLog(journal{&b})
	log.Debug("not shown")
	log.Info("one", "time", 5)
	log.With("server", 1).Warn("two\nlines")
	log.Error("three", "err", errors.New("x"))
	fmt.Fprintln(journal{&b}, "vivarium:", errors.Join(errors.New("four"), errors.New("five")))
	fmt.Fprintln(journal{&b}, "Usage of zk:")
	require.Equal(t, `<6>level=INFO msg=one time=5
<4>level=WARN msg="two\nlines" server=1
<3>level=ERROR msg=three err=x
<3>vivarium: four
<3>five
Usage of zk:
`, b.String())
	b.Reset()
	new(logFlags).newLog(&b).Info("one")
	require.Regexp(t, `^time=\S+ level=INFO msg=one\n$`, b.String())
}
