//go:build integration

package cluster

import (
	"path"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
)

// backdateSetAside changes the date in the name of a stopped broker's only file.
func (s lossStage) backdateSetAside(id int32, age time.Duration) {
	const dir = "broker/" + setaside.DirName + "/"
	names, err := s.c.Disk(id).ReadDir(path.Clean(dir))
	require.NoError(s.t, err)
	require.Len(s.t, names, 1)
	parts := strings.Split(names[0], ".")
	parts[3] = strconv.FormatInt(time.Now().Add(-age).UnixMilli(), 10)
	require.NoError(s.t, s.c.Disk(id).Rename(dir+names[0], dir+strings.Join(parts, ".")))
}

func TestSetAsideRecordsStayAndAreNamed(t *testing.T) {
	withLossStage(t, nil, func(t *testing.T, s lossStage) {
		id := s.order[1]
		isNamed := func() bool {
			return strings.Contains(strings.Join(s.c.Broker(id).HealthDetails(), "\n"), "records of t that may have been acknowledged are set aside")
		}
		require.False(t, isNamed())
		lateStage(t, s)
		s.start(s.order...)
		s.awaitAllInSync()
		require.True(t, isNamed())

		s.stop(id)
		s.backdateSetAside(id, 400*24*time.Hour)
		s.start(id)
		pause(s.ctx, 10*time.Second)
		require.True(t, isNamed())
		require.Len(t, s.setAside(id), 5)

		topic := backend.Resource{Type: kmsg.ConfigResourceTypeTopic, Name: "t"}
		const replace, validateOnly = false, false
		require.Zero(t, s.c.Broker(id).Admin().AlterConfig(s.ctx, topic, map[string]*string{"retention.ms": new("1000")}, replace, validateOnly).Code)
		pause(s.ctx, 5*time.Minute)
		testwait.Until(t, "the topic's retention has deleted the file", func() bool { return !isNamed() })
		require.Empty(t, s.setAside(id))
	})
}
