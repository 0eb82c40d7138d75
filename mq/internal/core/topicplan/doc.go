// Package topicplan decides what a queue does to its topics when it sends, is declared or is deleted.
package topicplan
