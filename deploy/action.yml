# The GitHub Action. action.sh does the work, and docs/ci.md is the manual.
name: Deploy with Muster
description: Runs `muster up` with a token, or shows its plan for a pull request.

inputs:
  host:
    description: The managers' access port or the access host, such as https://host1:7443,https://host2:7443.
    required: true
  token:
    description: A token with the role deployer.
    required: true
  project:
    description: The name of the stack.
    required: true
  directory:
    description: The project's directory.
    default: .
  args:
    description: Further arguments of `muster up`, one on each line.
    default: ""
  context:
    description: The name that `x-muster.context` in the Compose file requires.
    default: ""
  dry-run:
    description: true shows the plan, false deploys, and auto decides by the event.
    default: auto
  build-cache:
    description: true keeps the cache of Docker's builds between runs.
    default: "true"
  version:
    description: The client's version. The default is the Action's own.
    default: ""
  release-url:
    description: The https:// or file:// directory with the client's archive and SHA256SUMS. The default is the release.
    default: ""
  sha256:
    description: The checksum of the client's archive. The default is the one in SHA256SUMS.
    default: ""

runs:
  using: composite
  steps:
    - if: inputs.build-cache == 'true'
      uses: actions/cache/restore@v4
      with:
        path: ${{ runner.temp }}/muster-build-cache/${{ inputs.project }}
        # An entry cannot be replaced, so each run has its own key, and restores the newest entry.
        key: muster:${{ inputs.project }}:${{ github.run_id }}:${{ github.run_attempt }}
        restore-keys: "muster:${{ inputs.project }}:"
    - id: up
      shell: bash
      # Inputs reach the script only as variables. An expression inside of `run` would be executed as code.
      run: '"$GITHUB_ACTION_PATH/action.sh"'
      env:
        MUSTER_HOST: ${{ inputs.host }}
        MUSTER_TOKEN: ${{ inputs.token }}
        MUSTER_CONTEXT: ${{ inputs.context }}
        INPUT_PROJECT: ${{ inputs.project }}
        INPUT_DIRECTORY: ${{ inputs.directory }}
        INPUT_ARGS: ${{ inputs.args }}
        INPUT_DRY_RUN: ${{ inputs.dry-run }}
        INPUT_BUILD_CACHE: ${{ inputs.build-cache }}
        INPUT_VERSION: ${{ inputs.version }}
        INPUT_RELEASE_URL: ${{ inputs.release-url }}
        INPUT_SHA256: ${{ inputs.sha256 }}
        ACTION_REPOSITORY: ${{ github.action_repository }}
    - if: steps.up.outputs.save-cache == 'true'
      uses: actions/cache/save@v4
      with:
        path: ${{ runner.temp }}/muster-build-cache/${{ inputs.project }}
        key: muster:${{ inputs.project }}:${{ github.run_id }}:${{ github.run_attempt }}
