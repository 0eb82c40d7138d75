package brokercfg

import (
	"cmp"
	"maps"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
)

// File remembers the server.properties that a Config was read from, so that DescribeConfigs can show its keys under
// their own names and tell them from defaults. The zero value means that there was no file.
type File struct {
	written map[string]string // the file's keys and values; secrets and unknown keys have empty values
	// loaded has each key's value right after the file was read. A program may change the Config before it starts the
	// broker. The file counts as the source of a key only if the key still has this value.
	loaded        map[string]string
	kafkaDefaults bool // omitted keys have Kafka's defaults, not those of Config
}

// NewFile returns the File of a configuration that has just been built from the written keys.
func NewFile(written map[string]string, c Config, kafkaDefaults bool) File {
	c = c.WithDefaults()
	f := File{written: written, loaded: make(map[string]string, len(configkeys.Keys)), kafkaDefaults: kafkaDefaults}
	for _, k := range configkeys.Keys {
		if k.Name != "broker.id" && k.Name != "node.id" && !k.Secret() { // the id may come from the data directory
			f.loaded[k.Name] = c.startValue(k)
		}
	}
	return f
}

// NoteDerived records that a node has computed the values of these keys from given, its user's configuration. Without
// this call, DescribeConfigs would take the computed values for changes by the program. With it, a key that came from
// the file or from a default is still shown as such.
func (c *Config) NoteDerived(given Config, names ...string) {
	given = given.WithDefaults()
	now := c.WithDefaults()
	loaded := make(map[string]string, len(c.File.loaded))
	maps.Copy(loaded, c.File.loaded)
	for _, name := range names {
		k := configkeys.Find(name)
		unchangedByProgram := given.startValue(k) == cmp.Or(loaded[name], defaults.Get().startValue(k))
		if unchangedByProgram {
			loaded[name] = now.startValue(k)
		}
	}
	c.File.loaded = loaded
}

// startValue returns the value of a key of server.properties that the broker starts with.
func (c *Config) startValue(k *configkeys.Key) string {
	if k.Dynamic {
		return c.staticValue(k, DefaultReplicas)
	}
	value, _ := c.describedValue(k)
	return value
}

// startSources returns the value to show for a key that has no dynamic value, and its sources other than dynamic ones.
// value is what the broker works with, and def is the default of Config.
func (c *Config) startSources(k *configkeys.Key, value, def string) (shown string, out []backend.GivenConfig) {
	add := func(name, value string, source kmsg.ConfigSource) {
		out = append(out, backend.GivenConfig{Name: name, Value: value, Source: source})
	}
	written, inFile := c.File.written[k.Name]
	loaded, wasLoaded := c.File.loaded[k.Name]
	_, inProperties := c.Properties[k.Name]
	unchanged := wasLoaded && loaded == c.startValue(k)
	changedByProgram := wasLoaded && !unchanged
	setByFile := inFile && k.Use != configkeys.DynamicOnly
	switch {
	case unchanged && inFile:
		value = written
		add(k.Name, value, kmsg.ConfigSourceStaticBrokerConfig)
	case unchanged: // neither the file nor the program has set the key
		def = value
	case changedByProgram || setByFile || inProperties || value != def:
		add(k.Name, value, kmsg.ConfigSourceStaticBrokerConfig)
	}

	isSet := len(out) > 0
	if kafkaDefault, ok := k.FileDefault(); ok && c.File.kafkaDefaults && isSet {
		def = kafkaDefault
	}
	if k.Topic == "" || len(k.Synonyms) == 0 {
		add(k.Name, def, kmsg.ConfigSourceDefaultConfig)
		return value, out
	}

	// The key is the default of a topic config, and has other names, as log.retention.ms has log.retention.hours.
	for _, name := range k.Synonyms {
		if written, ok := c.File.written[name]; ok {
			add(name, written, kmsg.ConfigSourceStaticBrokerConfig)
		}
	}
	last := configkeys.Find(k.Synonyms[len(k.Synonyms)-1]) // Kafka has the default under this name, in another unit
	add(last.Name, last.Default, kmsg.ConfigSourceDefaultConfig)
	return value, out
}

// unlisted describes the keys of the file that are not among the listed ones, such as log.retention.hours and the keys
// of single listeners. As in Kafka, secrets and unknown keys are sensitive and have no value.
func (f *File) unlisted(listed []backend.ConfigValue) (out []backend.ConfigValue) {
	seen := make(map[string]bool, len(listed))
	for i := range listed {
		seen[listed[i].Name] = true
	}
	for name, value := range f.written {
		if seen[name] {
			continue
		}
		v := backend.ConfigValue{Name: name, Value: value, ReadOnly: true, Sensitive: true, Doc: "not known; no effect"}
		v.Given = []backend.GivenConfig{{Name: name, Value: value, Source: kmsg.ConfigSourceStaticBrokerConfig}}
		if k := configkeys.FindInFile(name); k != nil {
			v.Type = k.Type
			v.Doc = k.Doc
			v.Default = k.Default
			v.Sensitive = k.Secret()
			if k.Default != "" {
				v.Given = append(v.Given, backend.GivenConfig{Name: k.Name, Value: k.Default, Source: kmsg.ConfigSourceDefaultConfig})
			}
		}
		out = append(out, v)
	}
	return out
}
