# Builds the images during the deployment. Their base image comes from images.sh.
services:
  web: {build: images/nginx}
  api: {build: {context: images/api, args: {VERSION: "${VERSION:-1.0.0}"}}}
  worker: {build: images/worker}
  db: {build: images/postgres}
  cache: {build: images/redis}
