// Package browser runs stomp.js and MQTT.js in Chromium, against the WebSocket ports of the command. It needs chromium
// and npm.
package browser
