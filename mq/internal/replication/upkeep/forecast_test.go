//go:build integration

package upkeep

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

func TestForecast(t *testing.T) {
	type sizes = map[string]int64
	limit := func(topic string, bytesPerDay float64) float64 {
		if topic == "weekly" {
			return 7 * bytesPerDay
		}
		return math.Inf(1)
	}
	never := math.Inf(1)

	for name, c := range map[string]struct {
		old, now sizes
		elapsed  time.Duration
		free     int64
		want     forecast
	}{
		"a month left":              {sizes{"a": 10}, sizes{"a": 20}, day, 290, forecast{29, "a", 20, true}},
		"more than a month left":    {sizes{"a": 10}, sizes{"a": 20}, day, 310, forecast{31, "a", 20, false}},
		"an import":                 {nil, sizes{"a": 100}, day / 4, 800, forecast{2, "a", 100, false}},
		"a burst past the half":     {nil, sizes{"a": 500}, day / 4, 250, forecast{0.125, "a", 500, true}},
		"years left past the half":  {sizes{"a": 899}, sizes{"a": 900}, day, 800, forecast{800, "a", 900, false}},
		"a larger topic rests":      {sizes{"big": 900}, sizes{"big": 900, "a": 10}, day, 100, forecast{10, "a", 10, true}},
		"a deletion hides nothing":  {sizes{"gone": 900}, sizes{"a": 10}, day, 100, forecast{10, "a", 10, true}},
		"retention comes in time":   {nil, sizes{"weekly": 10}, day, 100, forecast{never, "weekly", 10, false}},
		"retention comes too late":  {nil, sizes{"weekly": 10}, day, 50, forecast{5, "weekly", 10, true}},
		"nothing grows on the disk": {sizes{"a": 9, "b": 90}, sizes{"a": 9, "b": 90}, day, 0, forecast{never, "b", 90, false}},
	} {
		now := logdir.Sizes{Millis: c.elapsed.Milliseconds(), ByTopic: c.now}
		require.Equal(t, c.want, forecastFrom(logdir.Sizes{ByTopic: c.old}, now, c.free, limit), name)
	}
}
