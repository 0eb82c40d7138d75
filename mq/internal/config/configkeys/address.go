package configkeys

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/properties"
)

// An address of mq.Open gives settings to its broker as a file does. But a file may have been written for Apache Kafka,
// so it may have keys without an effect here. An address may have only keys that take effect.

// ownedKeys are the keys outside of fileKeys that mq.Open decides.
var ownedKeys = []string{"broker.id", "node.id", "broker.id.generation.enable", "reserved.broker.max.id", "zookeeper.set.acl"}

// The session timeouts that the ZooKeeper servers of mq.Open grant under every address. They would clamp any other.
const sessionMillisMin, sessionMillisMax = 400, 40_000

// OfAddress is like Parse for the settings in an address, by name.
func OfAddress(settings map[string]string, check func(key, value string) error) *File {
	var all []Setting
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		s := newSetting("", fmt.Sprintf("%.80s", name), escaper.Replace(settings[name]))
		if err := checkNameInAddress(name, settings); err != nil {
			s.err = err
		}
		all = append(all, s)
	}
	return Parse("", strings.NewReader(""), func(name, value string) error {
		if err := check(name, value); err != nil {
			return err
		}
		return Find(name).checkValueInAddress(value)
	}, all...)
}

// checkNameInAddress returns why an address with these settings cannot have the named one.
func checkNameInAddress(name string, settings map[string]string) error {
	k := FindInFile(name)
	if k == nil {
		return unknownInAddress(name)
	}
	perListener := k.Name != name
	k = k.principal()
	// Apart from synonyms and the quotas' window, the keys of files are about places and security.
	placeOrSecurity := k.Use == InFile && !strings.HasPrefix(name, "quota.window.")
	switch {
	case perListener || placeOrSecurity || slices.Contains(ownedKeys, name):
		return errors.New("cannot be set in an address, since Open decides ids, directories, listeners, the ensemble and security: " +
			"use StartNode or StartCluster")
	case k.Use == refused:
		return errors.New(k.refusal)
	case k.Use == stored || k.Doc == NoEffect:
		return errors.New("has no effect on this broker: leave it out")
	}

	for _, other := range k.Spellings() {
		if other != name && settings[other] != "" {
			return fmt.Errorf("is the same setting as %s: give only one", other)
		}
	}
	return nil
}

// unknownInAddress returns the error for a name that is no key of server.properties.
func unknownInAddress(name string) error {
	topicKey := FindTopic(name)
	switch {
	case FindDynamic(name) != nil:
		return errors.New("can be set only while the broker runs: use Client.AlterBrokerConfigs")
	case topicKey != nil && topicKey.Name != "":
		return fmt.Errorf("is a setting of topics: the default of all topics is %s", topicKey.Name)
	case topicKey != nil:
		return errors.New("is a setting of topics: use TopicSpec.Configs")
	}
	if near := properties.Nearest(name, slices.Sorted(maps.Keys(byName))); near != "" {
		return fmt.Errorf("is no setting of a broker: the key is %s", near)
	}
	return errors.New("is no setting of a broker")
}

// checkValueInAddress refuses the values that a file may have, but that the broker would replace with others.
func (k *Key) checkValueInAddress(value string) error {
	n := number(value)
	switch {
	case k.Type == text && k.choices != nil && !slices.Contains(k.choices, value):
		return fmt.Errorf("%.60q is none of %s", value, strings.Join(k.choices, ", "))
	case k.Name == "zookeeper.session.timeout.ms" && (n < sessionMillisMin || n > sessionMillisMax):
		return fmt.Errorf("%d is not between %d and %d", n, sessionMillisMin, sessionMillisMax)
	case k.Name == "queued.max.request.bytes" && n <= 0:
		return fmt.Errorf("%d is not positive, and this budget cannot be turned off", n)
	}
	return nil
}
