name: Rowlock
description: Finds race conditions from your tests, and annotates their source lines

inputs:
  command:
    description: >-
      The scan, which starts with `rowlock scan`, or contains `--rowlock-scan` or `-m rowlock.scan`.
      Quotes group its words, but no shell expands them. The action adds the options for the base of a
      pull request, the format and the HTML report.
    default: pytest --rowlock-scan
  since:
    description: >-
      The Git reference against which the scan compares, or `none` for a full scan. By default, a pull
      request is compared with its target branch, and any other event gets a full scan.
  fail-on:
    description: >-
      The findings that fail the scan: `violated` or `error`. By default, the settings of the
      project decide, or else it is `error`.
  installer:
    description: "`pip`, which installs into the environment of `python`, or `npm`"
    default: pip
  version:
    description: The version of Rowlock to install from the registry. Give either this or `package`.
  package:
    description: >-
      Local files to install, one pattern on each line: a wheel, or the npm package and that of the
      platform. They are relative to the workspace.
  working-directory:
    description: The directory in which the scan runs
    default: .
  upload-report:
    description: >-
      Whether to upload the HTML report, as `true` or `false`. It shows the rows of your tests and parts of
      your source code to everyone who can read the workflow run.
    default: "false"
  artifact:
    description: The name of the artifact with the HTML report, which must be unique in a workflow run
    default: rowlock-report

# Inputs reach the scripts only through the environment, so they are never parsed as shell code.
runs:
  using: composite
  steps:
    - name: Install Rowlock
      shell: bash
      env:
        INPUT_INSTALLER: ${{ inputs.installer }}
        INPUT_VERSION: ${{ inputs.version }}
        INPUT_PACKAGE: ${{ inputs.package }}
      run: |
        fail() { echo "::error title=Rowlock::$1" && exit 2; }
        case $INPUT_INSTALLER in
        pip) install=(python -m pip install --disable-pip-version-check) release=rowlock== offline=--no-index ;;
        npm)
          prefix=$(mktemp -d "$RUNNER_TEMP/rowlock.XXXXXX")
          install=(npm install --prefix "$prefix" --ignore-scripts --no-audit --no-fund)
          release=rowlock@ offline=--offline
          echo "$prefix/node_modules/.bin" >>"$GITHUB_PATH"
          ;;
        *) fail "The input 'installer' must be pip or npm" ;;
        esac

        if [[ $INPUT_VERSION && -z $INPUT_PACKAGE ]]; then
          # Both installers would also accept a URL here.
          [[ $INPUT_VERSION =~ ^[0-9]+\.[0-9]+\.[0-9]+(-?(a|alpha|b|beta|rc)\.?[0-9]+)?$ ]] ||
            fail "The input 'version' must have the form 1.2.3"
          install+=("$release$INPUT_VERSION")
        elif [[ $INPUT_PACKAGE && -z $INPUT_VERSION ]]; then
          install+=("$offline")
          IFS=$'\n'
          for file in $INPUT_PACKAGE; do
            [[ $file == /* ]] || file=$PWD/$file
            [[ -f $file ]] || fail "A line of the input 'package' matches no file"
            install+=("$file")
          done
        else
          fail "Give either the input 'version' or the input 'package'"
        fi
        "${install[@]}"

    # The setting applies to the whole machine, so it is changed only on one that is discarded after the job.
    - name: Allow user namespaces
      if: ${{ runner.os == 'Linux' && runner.environment == 'github-hosted' }}
      shell: bash
      run: |
        setting=kernel.apparmor_restrict_unprivileged_userns
        if [[ $(sysctl -n "$setting" 2>/dev/null) == 1 ]]; then
          sudo -n sysctl -w "$setting=0" || echo "User namespaces stay restricted. The scan will say if it needs them."
        fi

    - name: Scan
      id: scan
      shell: bash
      working-directory: ${{ inputs.working-directory }}
      env:
        INPUT_COMMAND: ${{ inputs.command }}
        INPUT_FAIL_ON: ${{ inputs.fail-on }}
        INPUT_SINCE: ${{ inputs.since }}
      run: |
        fail() { echo "::error title=Rowlock::$1" && exit 2; }
        directory=$(mktemp -d "$RUNNER_TEMP/rowlock.XXXXXX")
        report=$directory/rowlock.html
        echo "report=$report" >>"$GITHUB_OUTPUT"

        # xargs removes quotes as a shell does, but expands nothing.
        xargs printf '%s\0' <<<"${INPUT_COMMAND//\\$'\n'/}" >"$directory/words" ||
          fail "The input 'command' has an unmatched quote"
        since=$INPUT_SINCE is_after_dashes=''
        # The command may name its own base. A `--since` after `--` belongs to the traffic command.
        while IFS= read -r -d '' word; do
          case ${word%%=*} in
          --) is_after_dashes=1 ;;
          --rowlock-since) since=none ;;
          --since) [[ $is_after_dashes ]] || since=none ;;
          esac
        done <"$directory/words"
        if [[ $since == none ]]; then
          since=''
        elif [[ -z $since && $GITHUB_EVENT_NAME == pull_request ]]; then
          since=origin/$GITHUB_BASE_REF
        fi
        if [[ $since == origin/* ]]; then
          # By default, actions/checkout fetches one commit. If this fails too, the scan says what it lacks.
          if ! git merge-base HEAD "$since" >/dev/null 2>&1; then
            fetch=(git fetch --quiet --no-tags)
            [[ $(git rev-parse --is-shallow-repository) != true ]] || fetch+=(--unshallow)
            "${fetch[@]}" origin "+refs/heads/${since#origin/}:refs/remotes/$since" "$(git rev-parse HEAD)" || true
          fi
        fi
        options=(format=github "html=$report" ${INPUT_FAIL_ON:+"fail-on=$INPUT_FAIL_ON"} ${since:+"since=$since"})

        words=() is_scan=''
        while IFS= read -r -d '' word; do
          words+=("$word")
          if [[ ${words[*]} == 'rowlock scan' ]]; then
            words+=("${options[@]/#/--}") is_scan=1
          elif [[ ($word == --rowlock-scan || $word == rowlock.scan) && -z $is_scan ]]; then
            words+=("${options[@]/#/--rowlock-}") is_scan=1
          fi
        done <"$directory/words"
        [[ $is_scan ]] ||
          fail "The input 'command' must start with 'rowlock scan', or contain '--rowlock-scan' or '-m rowlock.scan'"
        "${words[@]}"

    - name: Upload the HTML report
      if: ${{ !cancelled() && inputs.upload-report == 'true' && steps.scan.outputs.report }}
      uses: actions/upload-artifact@v5
      with:
        name: ${{ inputs.artifact }}
        path: ${{ steps.scan.outputs.report }}
        if-no-files-found: warn
