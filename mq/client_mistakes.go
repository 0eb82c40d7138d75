package mq

import (
	"fmt"
	"reflect"
	"strings"
	"time"
)

// This file warns of settings that are valid, but seldom intended. Released programs must keep running, so
// none of them is an error.

// mistake names a field whose value is doubtful, such as "QueueConfig.HandlerTimeout".
type mistake string

// warnOnce logs a mistake, unless the client has logged it before.
func (c *Client) warnOnce(m mistake, text string, args ...any) {
	if _, logged := c.alerts.loggedMistakes.LoadOrStore(m, true); !logged {
		c.alerts.Warn(string(m)+" "+text, args...)
	}
}

// warnOfUnits logs each time.Duration of a configuration that looks like a number without its unit.
func (c *Client) warnOfUnits(cfg reflect.Value) {
	for field, v := range cfg.Fields() {
		if field.Type != reflect.TypeFor[time.Duration]() {
			continue
		}
		d := time.Duration(v.Int())
		mayBeBrief := field.Name == "Linger" || strings.HasPrefix(field.Name, "RetryBackoff")
		if !mayBeBrief || d < 10*time.Microsecond {
			c.warnOfUnit(mistake(cfg.Type().Name()+"."+field.Name), d)
		}
	}
}

// warnOfUnit logs a duration under a millisecond, which is the resolution of the brokers.
func (c *Client) warnOfUnit(m mistake, d time.Duration) {
	if d > 0 && d < time.Millisecond {
		c.warnOnce(m, fmt.Sprintf("is %v: a time.Duration counts nanoseconds, so write a unit, as in %d*time.Second", d, d))
	}
}
