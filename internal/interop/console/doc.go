// Package console drives the page of mq/console in headless Chromium.
package console
