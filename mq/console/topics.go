package console

import (
	"cmp"
	"context"
	"encoding/hex"
	"net/url"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

// The view of one topic shows its partitions, from the latest snapshot of the cluster, and its settings.

func (s *sample) oneTopic(name string) pageRows {
	t := s.topics[name]
	if t == nil {
		return nil
	}
	out := pageRows{"topic": encodeJSON(t), "topicID": encodeJSON(hex.EncodeToString(t.id[:]))}
	for _, p := range t.partitionList {
		out["partition/"+p.topicPartition().String()] = encodeJSON(p)
	}
	return out
}

func (be *backend) topicSettings(ctx context.Context, query url.Values) (any, error) {
	client, err := be.kafka.get(ctx)
	if err != nil {
		return nil, err
	}
	entries, err := client.DescribeTopicConfigs(ctx, query.Get("name"))
	return settingsOf(entries), err
}

// setting is a configuration entry of a topic or a queue.
type setting struct {
	Name    string `json:"name"`
	Value   string `json:"value"`
	Default bool   `json:"default,omitempty"`
	// Inherited says that the value was set on the brokers.
	Inherited bool `json:"inherited,omitempty"`
}

// settingsOf returns the settings that are not sensitive, with overrides before defaults.
func settingsOf(entries []mq.ConfigEntry) []setting {
	out := []setting{}
	for _, e := range entries {
		if !e.Sensitive {
			out = append(out, setting{e.Name, e.Value, e.Default, strings.HasSuffix(e.Source, "_BROKER")})
		}
	}
	slices.SortFunc(out, func(a, b setting) int {
		return cmp.Or(boolToInt(a.Default)-boolToInt(b.Default), boolToInt(a.Inherited)-boolToInt(b.Inherited), cmp.Compare(a.Name, b.Name))
	})
	return out
}

func valueOf(entries []mq.ConfigEntry, name string) string {
	if i := slices.IndexFunc(entries, func(e mq.ConfigEntry) bool { return e.Name == name }); i >= 0 {
		return entries[i].Value
	}
	return ""
}
