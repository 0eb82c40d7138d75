package upkeep

import (
	"fmt"
	"math"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

const day = 24 * time.Hour

// A disk is due a warning if it lasts for less than soonDays at the rate of at least a day. A shorter burst may be an
// import, so it counts only once the logs take more space than is left. Then the warning comes laterDays ahead.
const soonDays, laterDays = 30, 365

// forecast says when a disk will be full.
type forecast struct {
	days  float64 // until then; +Inf if the logs do not grow
	topic string  // the one that grows fastest, or else the largest
	bytes int64   // of that topic
	isDue bool    // a warning is due
}

// limitFunc returns the size at which a topic that grows by so many bytes a day stops growing, or +Inf.
type limitFunc func(topic string, bytesPerDay float64) float64

// forecastFrom extrapolates the growth between two samples. It ignores the growth of a topic that reaches its limit
// before it could fill the disk.
func forecastFrom(old, now logdir.Sizes, free int64, limit limitFunc) forecast {
	elapsedDays := float64(max(now.Millis-old.Millis, 1)) / float64(day.Milliseconds())
	f := forecast{days: math.Inf(1)}
	var used int64
	var totalRate, topRate float64
	for topic, bytes := range now.ByTopic {
		used += bytes
		rate := float64(bytes-old.ByTopic[topic]) / elapsedDays
		if rate <= 0 || limit(topic, rate) < float64(bytes+free) {
			rate = 0
		}
		totalRate += rate
		if rate > topRate || (rate == topRate && bytes > f.bytes) {
			topRate = rate
			f.topic = topic
			f.bytes = bytes
		}
	}

	if totalRate > 0 {
		f.days = float64(free) / totalRate
	}
	lastingGrowth := elapsedDays >= 1 && f.days < soonDays
	pastHalf := used > free && f.days < laterDays
	f.isDue = lastingGrowth || pastHalf
	return f
}

// timeLeft puts the forecast's days into words.
func (f forecast) timeLeft() string {
	switch {
	case f.days < 1:
		return "less than a day"
	case f.days < 2:
		return "1 day"
	}
	return fmt.Sprintf("%d days", int(f.days))
}
