// The configuration of the OHIF viewer, which loads it as /app-config.js.

/** The path of the page, with a slash at its end: `/`, or that of a reverse proxy. */
const PAGE = new URL('.', document.currentScript.src).pathname;
const ROOT = `${window.location.origin}${PAGE}dicomweb`;

// OHIF looks for priors by PatientID alone, which another clinic may have given to another
// person. So an opened study has the DICOMweb address of its patient.
function withAddressOfPatient(configuration, { query }) {
  const named = [...query].find(([name]) => name.toLowerCase() === 'studyinstanceuids');
  const study = named && named[1].split(',')[0];
  const root = study ? `${ROOT}/patients/${encodeURIComponent(study)}` : ROOT;
  return { ...configuration, qidoRoot: root, wadoRoot: root, wadoUriRoot: root };
}

window.config = {
  routerBasename: `${PAGE}viewer`,
  extensions: [],
  modes: [],
  customizationService: {},
  // OHIF's own list ends after 101 studies without saying so.
  showStudyList: false,
  showLoadingIndicator: true,
  strictZSpacingForVolumeViewport: true,
  groupEnabledModesFirst: true,
  maxNumberOfWebWorkers: 3,
  defaultDataSourceName: 'meshpacs',
  dataSources: [
    {
      namespace: '@ohif/extension-default.dataSourcesModule.dicomweb',
      sourceName: 'meshpacs',
      configuration: {
        friendlyName: 'meshpacs',
        name: 'meshpacs',
        qidoRoot: ROOT,
        wadoRoot: ROOT,
        wadoUriRoot: ROOT,
        onConfiguration: withAddressOfPatient,
        qidoSupportsIncludeField: true,
        supportsWildcard: true,
        supportsFuzzyMatching: false,
        imageRendering: 'wadors',
        thumbnailRendering: 'wadors',
        enableStudyLazyLoad: true,
        bulkDataURI: { enabled: true },
        singlepart: 'bulkdata,video',
      },
    },
  ],
  httpErrorHandler: error => {
    if (error.status === 401) {
      const { pathname, search } = window.location;
      const next = pathname.slice(PAGE.length - 1) + search;
      window.location.assign(`${PAGE}sign-in?next=${encodeURIComponent(next)}`);
    }
  },
};
