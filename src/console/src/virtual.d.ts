/** The troubleshooting guide as HTML, see `help-plugin.ts`. */
declare module 'virtual:help' {
  const html: string;
  export default html;
}
