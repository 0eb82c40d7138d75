package kafkacli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// resource is a topic, broker, group or other subject of the requests DescribeConfigs and IncrementalAlterConfigs.
type resource struct {
	kind kmsg.ConfigResourceType
	name string // empty: the default of all brokers
}

type configEntry = kmsg.DescribeConfigsResponseResourceConfig

// configChange lists the configs to set and the configs to remove.
type configChange struct {
	set    map[string]string
	remove []string
}

// route chooses where a request about r goes. If r is a broker, the request goes to that broker, because each broker
// serves only its own configuration. For other resources fallback chooses.
func (r resource) route(fallback route) route {
	id, err := strconv.ParseInt(r.name, 10, 32)
	ofBroker := r.kind == kmsg.ConfigResourceTypeBroker || r.kind == kmsg.ConfigResourceTypeBrokerLogger
	if err != nil || !ofBroker {
		return fallback
	}
	return toBroker(int32(id))
}

func (r resource) describeRequest() kmsg.Request {
	return &kmsg.DescribeConfigsRequest{Version: 4, IncludeSynonyms: true, Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: r.kind, ResourceName: r.name}}}
}

// isOverride reports whether an entry was set for this very resource.
func (r resource) isOverride(e configEntry) bool {
	switch e.Source {
	case kmsg.ConfigSourceDefaultConfig, kmsg.ConfigSourceStaticBrokerConfig:
		return false
	case kmsg.ConfigSourceDynamicDefaultBrokerConfig:
		return r.name == ""
	case kmsg.ConfigSourceDynamicBrokerConfig:
		return r.kind == kmsg.ConfigResourceTypeBroker
	}
	return true
}

// overrides returns the values of the entries that were set for r. Brokers withhold sensitive values, so the caller may
// pass the values to assume for those in hidden.
func (r resource) overrides(entries []configEntry, hidden map[string]string) map[string]string {
	values := make(map[string]string)
	for _, e := range entries {
		if r.isOverride(e) {
			values[e.Name] = orElse(e.Value, hidden[e.Name])
		}
	}
	return values
}

// describeResource returns all configurations of a resource, in the order of their names.
func describeResource(c *call, res resource) (entries []configEntry, _ error) {
	err := request(c, res.route(c.toAnyBroker), res.describeRequest(), func(r *kmsg.DescribeConfigsResponse) (err error) {
		for _, r := range r.Resources {
			entries = r.Configs
			err = responseError(res.name, r.ErrorCode, r.ErrorMessage)
		}
		return err
	})
	slices.SortFunc(entries, func(a, b configEntry) int { return cmp.Compare(a.Name, b.Name) })
	return entries, err
}

// alterResource applies a change, and waits until all brokers show it, so that a script's next command sees it. A
// change of log levels concerns only the broker that has responded, and needs no wait.
func alterResource(c *call, res resource, change configChange) error {
	one := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: res.kind, ResourceName: res.name}
	for _, key := range change.remove {
		one.Configs = append(one.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: key, Op: kmsg.IncrementalAlterConfigOpDelete, Value: new("")})
	}

	for _, key := range slices.Sorted(maps.Keys(change.set)) {
		one.Configs = append(one.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: key, Value: new(change.set[key])})
	}
	req := &kmsg.IncrementalAlterConfigsRequest{Version: 1, Resources: []kmsg.IncrementalAlterConfigsRequestResource{one}}
	err := request(c, res.route(c.toController), req, func(r *kmsg.IncrementalAlterConfigsResponse) (err error) {
		for _, r := range r.Resources {
			err = cmp.Or(err, responseError(res.name, r.ErrorCode, r.ErrorMessage))
		}
		return err
	})
	if err != nil || res.kind == kmsg.ConfigResourceTypeBrokerLogger {
		return err
	}

	awaitOnAllBrokers(c, res.describeRequest(), func(r *kmsg.DescribeConfigsResponse) bool {
		if len(r.Resources) == 0 || r.Resources[0].ErrorCode != 0 {
			return true // polling this broker is of no use
		}
		return change.isAppliedTo(res.overrides(r.Resources[0].Configs, change.set))
	})
	return nil
}

// applyTo returns the values as they are after the change.
func (change configChange) applyTo(values map[string]string) map[string]string {
	after := make(map[string]string)
	maps.Copy(after, values)
	maps.Copy(after, change.set)
	for _, key := range change.remove {
		delete(after, key)
	}
	return after
}

func (change configChange) isAppliedTo(values map[string]string) bool {
	return maps.Equal(values, change.applyTo(values))
}

func (change configChange) keys() []string {
	return append(slices.Sorted(maps.Keys(change.set)), change.remove...)
}

// checkRemovals refuses to remove what is not set.
func (change configChange) checkRemovals(values map[string]string) error {
	for _, key := range change.remove {
		if _, set := values[key]; !set {
			return fmt.Errorf("--delete-config: %s is not set", key)
		}
	}
	return nil
}
